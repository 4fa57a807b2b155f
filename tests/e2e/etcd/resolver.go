// Resolves the service "web" with etcd's gRPC resolver, and prints each list of its addresses.
// Meanwhile it writes other keys, and prints each write that fails. Its arguments are the endpoints.
package main

import (
	"context"
	"fmt"
	"log"
	"net/url"
	"os"
	"sort"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/naming/resolver"
	"go.uber.org/zap"
	grpcresolver "google.golang.org/grpc/resolver"
)

type printer struct{ grpcresolver.ClientConn }

func (printer) UpdateState(state grpcresolver.State) error {
	var addresses []string
	for _, address := range state.Addresses {
		addresses = append(addresses, address.Addr)
	}
	sort.Strings(addresses)
	fmt.Printf("addresses: [%s]\n", strings.Join(addresses, " "))
	return nil
}

func write(client *clientv3.Client, writer int) {
	for number := 0; ; number++ {
		key := fmt.Sprintf("busy/%d/%d", writer, number)
		_, err := client.Put(context.Background(), key, "")
		if err == nil {
			_, err = client.Delete(context.Background(), key)
		}
		if err != nil {
			fmt.Println("failed:", err)
		}
		time.Sleep(time.Millisecond)
	}
}

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:], Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	builder, err := resolver.NewBuilder(client)
	if err != nil {
		log.Fatal(err)
	}
	target := grpcresolver.Target{URL: url.URL{Scheme: "etcd", Path: "/web"}}
	if _, err := builder.Build(target, printer{}, grpcresolver.BuildOptions{}); err != nil {
		log.Fatal(err)
	}
	for writer := 0; writer < 8; writer++ {
		go write(client, writer)
	}
	select {}
}
