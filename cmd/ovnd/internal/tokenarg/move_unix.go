//go:build unix

package tokenarg

import (
	"os"
	"syscall"
)

// init executes this program again in the same process if its arguments contain a token, and passes the
// token in the environment.
func init() {
	args, token := Remove(os.Args)
	if token == "" {
		return
	}
	err := os.Setenv(MovedEnv, token)
	if err == nil {
		err = syscall.Exec(OwnProgram(), args, os.Environ()) // returns only if it fails
	}
	_, _ = os.Stderr.WriteString("WARNING: other users of this machine can read the join token in the arguments of this process (" +
		err.Error() + "): use --join-token-file or " + Env + "\n")
	_ = os.Unsetenv(MovedEnv)
}
