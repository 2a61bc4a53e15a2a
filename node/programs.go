package node

import (
	"slices"
	"strings"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/node/images"
)

// programSignals are the stop signals of programs whose graceful stop needs another
// signal than SIGTERM. Their official images set the same signals.
var programSignals = map[string]string{
	"apache2":  "SIGWINCH",
	"haproxy":  "SIGUSR1",
	"httpd":    "SIGWINCH",
	"nginx":    "SIGQUIT",
	"php-fpm":  "SIGQUIT",
	"postgres": "SIGINT",
}

// namedProgram returns the arguments of the program that a task's image names. With
// host/NAME the command may begin with NAME, as in stack files for container images.
func namedProgram(name string, task *cluster.Task) []string {
	if strings.HasPrefix(task.Command, images.Host+"/") && len(task.Args) > 0 && task.Args[0] == name {
		return task.Args
	}
	return slices.Concat([]string{name}, task.Args)
}
