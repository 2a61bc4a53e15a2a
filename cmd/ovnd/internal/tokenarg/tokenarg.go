// Package tokenarg keeps join tokens and invitations out of a process's arguments.
//
// A token admits its holder to the swarm. Every user of a Unix machine can read the arguments of every
// process, but only the process's own user can read its environment. So a token may come from a file,
// standard input or the environment, and importing this package moves one from the arguments to the
// environment. The package imports little, so that this happens before the large ones are initialised.
package tokenarg

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/text/tokentext"
)

const (
	// Env is the variable in which users can pass a token.
	Env = "OVND_JOIN_TOKEN"
	// FileEnv names a file with the token.
	FileEnv = "OVND_JOIN_TOKEN_FILE"
	// AddrEnv has the manager's address.
	AddrEnv = "OVND_JOIN_ADDR"
	// ShortEnv is the variable that users guess for --join. `up` refuses it, because a node that ignored it would
	// start a new swarm.
	ShortEnv = "OVND_JOIN"
	// MovedEnv passes a token that was an argument, or that the process had read before it restarted
	// itself. It takes precedence over all other sources.
	MovedEnv = "OVND_MOVED_JOIN_TOKEN"
	// Hidden replaces the token in the arguments.
	Hidden = tokentext.Hidden
)

// JoinEnvs are the variables that tell a node to join.
var JoinEnvs = []string{Env, FileEnv, AddrEnv, ShortEnv, "OVND_FOUNDER"}

// Remove replaces the token of `up --join` or `swarm join --token` in the command
// line args, and returns it separately. Without a token in args, token is empty.
func Remove(args []string) (clean []string, token string) {
	flag := tokenFlag(command(args))
	if flag == "" {
		return args, ""
	}
	for i := 0; i < len(args); i++ {
		value, joined := strings.CutPrefix(args[i], flag+"=")
		followsFlag := i > 0 && args[i-1] == flag
		isValue := joined || followsFlag
		if !isValue || value == "" || value == Hidden {
			clean = append(clean, args[i])
			continue
		}
		clean = append(clean, strings.TrimSuffix(args[i], value)+Hidden)
		parts := wrappedParts(value, args[i+1:])
		token = strings.Join(append([]string{value}, parts...), " ")
		i += len(parts)
	}
	return clean, token
}

// wrappedParts returns those of the next arguments that complete a token. A shell splits a wrapped token
// that is not in quotes.
func wrappedParts(token string, next []string) []string {
	if _, err := tokentext.Find(token); err != nil {
		return nil
	}
	for n := range len(next) + 1 {
		if found, _ := tokentext.Find(token + " " + strings.Join(next[:n], " ")); found.Complete {
			return next[:n]
		}
	}
	return nil
}

// command returns the first two words of a command line that are neither the program nor global flags.
func command(args []string) (words [2]string) {
	for i, n := 1, 0; i < len(args) && n < len(words); i++ {
		switch a := args[i]; {
		case slices.Contains([]string{"-H", "--host", "--state-dir", "--log-level"}, a):
			i++ // its value
		case !strings.HasPrefix(a, "-"):
			words[n] = a
			n++
		}
	}
	return words
}

// tokenFlag returns the name of a command's flag for a token, or "" if it has none.
func tokenFlag(words [2]string) string {
	switch {
	case words[0] == "up":
		return "--join"
	case words == [2]string{"swarm", "join"}:
		return "--token"
	}
	return ""
}

// startPrograms are the commands whose arguments may be meant for another program, such as a nested ovnd.
var startPrograms = []string{"run", "exec", "container", "service", "compose"}

// Check returns an error if the command line args has a token where ovnd would take it for a name, an
// address or a path, and so store or show it.
func Check(args []string) error {
	words := command(args)
	clean, _ := Remove(args)
	if slices.Contains(startPrograms, words[0]) {
		clean = clean[:slices.Index(clean, words[0])]
	}
	i := slices.IndexFunc(clean, tokentext.Contains)
	switch flag := tokenFlag(words); {
	case i < 0:
		return nil
	case flag != "":
		return fmt.Errorf("argument %d is a token: give it with %s TOKEN", i, flag)
	}
	return fmt.Errorf(`argument %d is a token, but this command takes none: "ovnd up --join TOKEN" joins with it`, i)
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
