// Only an action in JavaScript can have a post step. action.sh does the work.
const script = require("path").join(__dirname, "action.sh");
process.exit(require("child_process").spawnSync("bash", [script, "main"], { stdio: "inherit" }).status ?? 1);
