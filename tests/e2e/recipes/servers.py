"""gunicorn, nginx and a JVM below `register` and behind Traefik:  python3 -m tests.e2e.recipes.servers MMAPD"""

import re
import signal
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.clients.cluster import CLIENTS, ip
from tests.e2e.etcd import install
from tests.e2e.recipes.discovery import BACKENDS, routed, start_traefik, traffic
from tests.e2e.recipes.network import Program, Site, isolate
from tests.support.nodes import get, wait_for

GUNICORN, NGINX, JVM = sorted(BACKENDS)
PREFIX = "traefik/http/services/web/"
# A request for /slow stays open while the file `slow` exists.
APP = """
import os, pathlib, time
def app(request, start_response):
    if request["PATH_INFO"] == "/slow":
        pathlib.Path("slow").touch()
        while os.path.exists("slow"): time.sleep(0.05)
    start_response("200 OK", [])
    return [os.environ["IP"].encode()]
"""
JAVA = """
class Server {
    public static void main(String[] arguments) throws Exception {
        var address = System.getenv("IP");
        var server = com.sun.net.httpserver.HttpServer.create(new java.net.InetSocketAddress(address, 8000), 0);
        server.createContext("/", exchange -> {
            exchange.sendResponseHeaders(200, address.length());
            exchange.getResponseBody().write(address.getBytes());
            exchange.close();
        });
        server.start();
    }
}
"""
NGINX_CONF = f"""daemon off; user root; pid nginx.pid; error_log stderr notice; events {{}}
http {{
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server {{ listen {NGINX}:8000; location / {{ return 200 {NGINX}; }} location /slow {{ proxy_pass http://{GUNICORN}:8000; }} }}
}}
"""


def programs() -> tuple[Path, Path, Path]:
    return (install.conda("traefik", "3.7.1"), install.venv("gunicorn", "gunicorn==23.0.0") / "gunicorn",
            install.debian("nginx") / "usr/sbin/nginx")


@contextmanager
def open_request(site: Site, address: str) -> Iterator[None]:
    with ThreadPoolExecutor() as pool:
        response = pool.submit(get, f"http://{address}:8000/slow", 120)
        wait_for((site.folder / "slow").exists, "the request is open")
        try:
            yield
        finally:
            (site.folder / "slow").unlink()
        assert response.result().decode() == GUNICORN


def wait_for_backends(backends: set[str]) -> None:
    wait_for(lambda: routed() == backends, f"Traefik routes to {backends}", interval=0.2)


def main(binary: str) -> None:
    traefik, gunicorn, nginx = programs()
    commands = {
        GUNICORN: f"{gunicorn} --workers 3 --timeout 120 --graceful-timeout 120 --bind {GUNICORN}:8000 app:app",
        NGINX: f"{nginx} -e stderr -p . -c nginx.conf",
        JVM: "java Server.java",
    }
    with Site(binary) as site:
        site.unpack("discovery.md")
        start_traefik(site, traefik)
        token = site.create_token("web")
        for name, text in {"app.py": APP, "nginx.conf": NGINX_CONF, "Server.java": JAVA}.items():
            (site.folder / name).write_text(text)
        recipe = (site.folder / "web.sh").read_text().partition("-- python3")[0]

        def start(address: str) -> Program:
            (site.folder / f"{address}.sh").write_text(f"{recipe}-- {commands[address]}\n")
            return site.launch(f"env --default-signal sh {address}.sh", token, IP=address)

        for address in BACKENDS:
            ip(CLIENTS, f"addr add {address}/24 dev eth0")
        servers = {address: start(address) for address in BACKENDS}
        wait_for_backends(BACKENDS)

        with traffic("gunicorn reloads"), open_request(site, GUNICORN):
            servers[GUNICORN].send_signal(signal.SIGHUP)
            wait_for(lambda: servers[GUNICORN].output.count("Booting worker") == 6, "gunicorn has new workers")
        with traffic("nginx stops on SIGQUIT"):
            with open_request(site, NGINX):
                servers[NGINX].send_signal(signal.SIGQUIT)
                wait_for(lambda: "gracefully shutting down" in servers[NGINX].output, "nginx gets the signal")
            assert servers[NGINX].wait(60) == 0
            servers[NGINX] = start(NGINX)
            wait_for_backends(BACKENDS)
        with traffic("the JVM dumps its threads"):
            servers[JVM].send_signal(signal.SIGQUIT)
            wait_for_backends(BACKENDS - {JVM})
            wait_for(lambda: "Full thread dump" in servers[JVM].output, "the JVM gets the signal")
            wait_for_backends(BACKENDS)

        revision = re.findall(r"revision (\d+)", site.ctl("del", "--prefix", PREFIX))[0]
        wait_for(lambda: all("was deleted" in it.output for it in servers.values()), "the services notice the deletion")
        site.ctl("undo", revision)
        wait_for(lambda: all("was restored" in it.output for it in servers.values()), "the services notice the undo")
        wait_for_backends(BACKENDS)
        print("after a deletion and its undo, all three are served again")


if __name__ == "__main__":
    isolate("tests.e2e.recipes.servers", programs)
    main(*sys.argv[1:])
