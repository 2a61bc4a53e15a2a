//go:build unix

package tokenarg

import (
	"os"
	"runtime"
	"syscall"
)

// init executes this program again in the same process if its arguments contain a token, and passes the
// token in the environment.
func init() {
	args, token := Remove(os.Args)
	if token == "" {
		return
	}
	err := execSelf(args, token)
	_, _ = os.Stderr.WriteString("WARNING: other users of this machine can read the join token in the arguments of this process (" +
		err.Error() + "): use --join-token-file or " + Env + "\n")
	_ = os.Unsetenv(MovedEnv)
}

// execSelf returns only if it fails.
func execSelf(args []string, token string) (err error) {
	program := "/proc/self/exe"
	if runtime.GOOS != "linux" {
		if program, err = os.Executable(); err != nil {
			return err
		}
	}
	if err := os.Setenv(MovedEnv, token); err != nil {
		return err
	}
	return syscall.Exec(program, args, os.Environ())
}
