// Package tokenarg keeps join tokens and invitations out of a process's arguments.
//
// A token admits its holder to the swarm. Every user of a Unix machine can read the arguments of every
// process, but only the process's own user can read its environment. So a token may come from a file,
// standard input or the environment, and importing this package moves one from the arguments to the
// environment. The package imports little, so that this happens before the large ones are initialised.
package tokenarg

import (
	"os"
	"runtime"
	"slices"
	"strings"
)

const (
	// Env is the variable in which users can pass a token.
	Env = "OVND_JOIN_TOKEN"
	// MovedEnv passes a token that was an argument, or that the process had read before it restarted
	// itself. It takes precedence over all other sources.
	MovedEnv = "OVND_MOVED_JOIN_TOKEN"
	// Hidden replaces the token in the arguments.
	Hidden = "(hidden)"
)

// Remove replaces the token of `up --join` or `swarm join --token` in the command
// line args, and returns it separately. Without a token in args, token is empty.
func Remove(args []string) (clean []string, token string) {
	flag := tokenFlag(args)
	if flag == "" {
		return args, ""
	}
	for i, a := range args {
		if value, ok := strings.CutPrefix(a, flag+"="); ok {
			token = value
			clean = slices.Clone(args)
			clean[i] = flag + "=" + Hidden
		} else if a == flag && i+1 < len(args) {
			token = args[i+1]
			clean = slices.Clone(args)
			clean[i+1] = Hidden
		}
	}
	if token == "" || token == Hidden {
		return args, ""
	}
	return clean, token
}

// tokenFlag returns the name of the flag for a join token in the command line's
// command, or "" if the command has none.
func tokenFlag(args []string) string {
	var words []string
	for i := 1; i < len(args) && len(words) < 2; i++ {
		switch a := args[i]; {
		case slices.Contains([]string{"-H", "--host", "--state-dir", "--log-level"}, a):
			i++ // its value
		case !strings.HasPrefix(a, "-"):
			words = append(words, a)
		}
	}
	switch {
	case len(words) > 0 && words[0] == "up":
		return "--join"
	case slices.Equal(words, []string{"swarm", "join"}):
		return "--token"
	}
	return ""
}

// TakeEnv returns a variable and removes it, so that no child process inherits it.
func TakeEnv(name string) string {
	v := os.Getenv(name)
	_ = os.Unsetenv(name) // fails for impossible names only
	return v
}

// OwnProgram returns the path of this program. On Linux it is valid also if the file was replaced.
func OwnProgram() string {
	if runtime.GOOS == "linux" {
		return "/proc/self/exe"
	}
	if path, err := os.Executable(); err == nil {
		return path
	}
	return os.Args[0]
}
