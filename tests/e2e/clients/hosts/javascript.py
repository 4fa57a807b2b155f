"""Installs the npm package in Jest, a CommonJS project, esbuild bundles, Bun and Deno."""

import shutil
from pathlib import Path

from tests.e2e.clients.hosts.harness import Host
from tests.support.commands import run

ESBUILD = "esbuild@0.28.2"
TOOLS = [ESBUILD, "@types/node@20.19.43", "bun@1.4.4", "deno@2.9.6", "jest@30.5.2", "typescript@5.9.3"]
WORKERS = 2


def install(package: Path, work: Path, tools: list[str]) -> None:
    """Also compiles the workload to ES modules, in `esm`."""
    shutil.copytree(Path(__file__).with_name("js"), work, dirs_exist_ok=True)
    # npm would keep an earlier tarball of the same version.
    shutil.rmtree(work / "node_modules/mmapd", ignore_errors=True)
    (work / "package.json").write_text("{}")
    run("npm", "install", "--no-audit", "--no-fund", "--no-update-notifier", "--no-package-lock", "--ignore-scripts",
        package, *tools, cwd=work)
    tool(work, "esbuild main.ts workload.ts --target=node20 --outdir=esm")
    (work / "esm/package.json").write_text('{"type": "module"}')


def tool(work: Path, command: str) -> None:
    name, *arguments = command.split()
    run(work / "node_modules/.bin" / name, *arguments, cwd=work)


def binary(work: Path, pattern: str) -> Path:
    """Without install scripts, a runtime's binary stays in the package for this platform."""
    return min(work.glob(f"node_modules/{pattern}"))


def plain(package: Path, work: Path) -> Host:
    install(package, work, [ESBUILD])
    return Host("Node.js", ["node", "esm/main.js"], work, workers=WORKERS)


def hosts(package: Path, work: Path) -> list[Host]:
    install(package, work, TOOLS)
    # `commonjs` finds the types through the manifest's `main`, and `node16` through its `exports`.
    for module in ["commonjs", "node16"]:
        tool(work, f"tsc main.ts --strict --esModuleInterop --skipDefaultLibCheck --types node --lib es2022 "
                   f"--target es2022 --module {module} --outDir {module}")
    bundle = "esbuild main.ts --bundle --minify --platform=node --target=node20"
    tool(work, f"{bundle} --format=esm --outfile=bundle.mjs")
    tool(work, f"{bundle} --format=cjs --outfile=bundle.cjs")
    tool(work, "esbuild mmapd --bundle --platform=browser --outfile=browser.js")

    env = {"DO_NOT_TRACK": "1", "BUN_RUNTIME_TRANSPILER_CACHE_PATH": "0",
           "DENO_NO_UPDATE_CHECK": "1", "DENO_DIR": str(work / "deno")}
    runtimes: dict[str, list[str | Path]] = {
        "tsc for CommonJS": ["node", "--no-experimental-require-module", "commonjs/main.js"],
        "bun": [binary(work, "@oven/*/bin/bun"), "--no-install", "main.ts"],
        "deno": [binary(work, "@deno/*/deno"), "run", "--cached-only", "--no-lock", "--allow-env", "--allow-read",
                 "--allow-sys", "--allow-net=127.0.0.1", "esm/main.js"],
    }
    commands: dict[str, list[str | Path]] = {
        "jest": ["node", "node_modules/.bin/jest", "--no-watchman", "--cacheDirectory=jest-cache", "jest.test.js"],
        "esbuild bundle, ES module": ["node", "bundle.mjs"],
        "esbuild bundle, CommonJS": ["node", "bundle.cjs"],
        **runtimes,
    }
    bursts = [Host(f"{name}, burst", [*command, "burst"], work, env, burst=True) for name, command in runtimes.items()]
    return [*(Host(name, command, work, env, WORKERS) for name, command in commands.items()), *bursts]
