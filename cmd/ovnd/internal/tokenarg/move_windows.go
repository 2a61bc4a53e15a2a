package tokenarg

import "os"

// init moves a token from os.Args to the environment. Windows cannot replace a process's command line, but
// shows it only to the same user and to administrators.
func init() {
	if args, token := Remove(os.Args); token != "" && os.Setenv(MovedEnv, token) == nil {
		os.Args = args
	}
}
