// Workers that take jobs from a queue with a constant backlog: see "Work queue" in benches/README.md.
//
//	queue mmapd|etcd URL PREFIX WORKERS BACKLOG SECONDS
//
// It prints the number of jobs that were finished in time.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"
)

var (
	payload  = strings.Repeat("x", 256)
	web      = http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 1024}}
	writes   atomic.Int64
	lastName atomic.Int64
	taken    sync.Map
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// send is a write with an idempotency key, as the client libraries send it.
func send(method, url, body string, headers ...string) []byte {
	request := must(http.NewRequest(method, url, strings.NewReader(body)))
	request.Header.Set("Idempotency-Key", fmt.Sprintf("%x-%x", time.Now().UnixNano(), writes.Add(1)))
	for at := 0; at < len(headers); at += 2 {
		request.Header.Set(headers[at], headers[at+1])
	}
	response := must(web.Do(request))
	defer response.Body.Close()
	text := must(io.ReadAll(response.Body))
	if response.StatusCode > 201 {
		log.Fatalf("%s %s: %s", method, url, text)
	}
	return text
}

func name(prefix string) string {
	return fmt.Sprintf("%s/%012d", prefix, lastName.Add(1))
}

func cycleOfMmapd(base, prefix string) {
	send("PUT", base+"/v1/keys/"+name(prefix), payload)
	var lock struct {
		Name  string
		Token uint64
		Entry struct {
			Revision uint64 `json:"mod_revision"`
		}
	}
	must(0, json.Unmarshal(send("POST", base+"/v1/locks/"+prefix+"/", `{"any":true,"ttl":"10s"}`), &lock))
	if _, isRepeated := taken.LoadOrStore(lock.Name, true); isRepeated {
		log.Fatalf("%s was delivered twice", lock.Name)
	}
	fence, revision := fmt.Sprintf("%s;%d", lock.Name, lock.Token), fmt.Sprintf(`"%d"`, lock.Entry.Revision)
	send("DELETE", base+"/v1/keys/"+lock.Name, "", "Mmapd-Fence", fence, "If-Match", revision)
	send("DELETE", fmt.Sprintf("%s/v1/locks/%s?token=%d", base, lock.Name, lock.Token), "")
}

func main() {
	system, base, prefix := os.Args[1], os.Args[2], os.Args[3]
	workers, backlog := must(strconv.Atoi(os.Args[4])), must(strconv.Atoi(os.Args[5]))
	seconds := must(strconv.Atoi(os.Args[6]))
	client := must(clientv3.New(clientv3.Config{Endpoints: []string{base}}))
	for filled := 0; filled < backlog; filled += 100 {
		var puts []clientv3.Op
		for len(puts) < 100 {
			puts = append(puts, clientv3.OpPut(name(prefix), payload))
		}
		must(client.Txn(context.Background()).Then(puts...).Commit())
	}
	cycle := func() { cycleOfMmapd(base, prefix) }
	if system == "etcd" {
		queue := recipe.NewQueue(client, prefix)
		cycle = func() {
			must(0, queue.Enqueue(payload))
			must(queue.Dequeue())
		}
	}
	var jobs atomic.Int64
	for worker := 0; worker < workers; worker++ {
		go func() {
			for {
				cycle()
				jobs.Add(1)
			}
		}()
	}
	time.Sleep(time.Duration(seconds) * time.Second)
	fmt.Println(jobs.Load())
}
