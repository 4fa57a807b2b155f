import { argv } from "node:process";
import { burst, rounds } from "./workload.js";

// A rejection ends the process with an error. After a success it exits only if the client leaves nothing running.
void (argv.includes("burst") ? burst() : rounds());
