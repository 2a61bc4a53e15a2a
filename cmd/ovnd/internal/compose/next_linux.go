package compose

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// NextDockerEnv names a docker CLI that lacks Compose. Called as docker, this program then takes only the command
// compose. `ovnd test` sets it.
const NextDockerEnv = "OVND_NEXT_DOCKER"

// valueFlags are the global flags of docker that take a value.
var valueFlags = []string{"--config", "-c", "--context", "-H", "--host", "-l", "--log-level", "--tlscacert", "--tlscert", "--tlskey"}

// ForNextDocker reports whether a command line of docker is for the program in [NextDockerEnv].
func ForNextDocker(args []string) bool {
	for len(args) > 0 && strings.HasPrefix(args[0], "-") {
		if slices.Contains(valueFlags, args[0]) && len(args) > 1 {
			args = args[1:]
		}
		args = args[1:]
	}
	return os.Getenv(NextDockerEnv) != "" && (len(args) == 0 || args[0] != "compose")
}

// ExecNextDocker replaces this process by the program in [NextDockerEnv]. If it cannot, it returns an exit status.
func ExecNextDocker() int {
	next := os.Getenv(NextDockerEnv)
	_ = os.Unsetenv(NextDockerEnv) // a wrapper that calls docker again must not come back to itself
	err := syscall.Exec(next, append([]string{next}, os.Args[1:]...), os.Environ())
	fmt.Fprintf(os.Stderr, "%s: %v\n", next, err)
	return cli.ExitNotFound
}
