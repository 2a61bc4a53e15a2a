package workload

import (
	"errors"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/images"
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
func namedProgram(name string, task *model.Task) []string {
	if strings.HasPrefix(task.Command, model.ImageHost+"/") && len(task.Args) > 0 && task.Args[0] == name {
		return task.Args
	}
	return slices.Concat([]string{name}, task.Args)
}

// whoamiName is the name under which this program runs as the built-in server.
const whoamiName = "ovnd-whoami"

// taskEnv returns a task's whole environment. Of the node's own variables it has
// only PATH, HOME, USER and LANG.
func taskEnv(task *model.Task, node string) []string {
	env := append([]string{"PATH=" + images.TaskPath()}, identityEnv(task, node)...)
	for _, name := range []string{"HOME", "USER", "LANG"} {
		if v, ok := os.LookupEnv(name); ok {
			env = append(env, name+"="+v)
		}
	}
	return overrideEnv(env, task.Env)
}

// identityEnv returns the variables that tell a service's task who and where it is.
func identityEnv(task *model.Task, node string) []string {
	return []string{
		"OVND_NODE_NAME=" + node,
		"OVND_SERVICE_NAME=" + task.ServiceName,
		"OVND_TASK_ID=" + task.ID,
		"OVND_TASK_NAME=" + task.Name,
		"OVND_TASK_SLOT=" + strconv.FormatUint(task.Slot, 10),
	}
}

// program returns the arguments to execute for a task's image. file is the program, or empty
// if it is argv[0] on the PATH. If the node lacks the program, argv is valid despite the error.
func (r *Runner) program(spec *model.Task) (argv []string, file string, err error) {
	switch {
	case len(spec.Program) > 0:
		argv = slices.Concat(spec.Program, spec.Args)
	case spec.Command == model.ImageWhoami:
		return slices.Concat([]string{whoamiName}, spec.Args), "/proc/self/exe", nil
	case spec.Command == model.ImageSidecar:
		file, argv = sandbox.Waiter(spec.Name)
		return argv, file, nil
	case spec.Command == model.ImageHost && len(spec.Args) == 0:
		return nil, "", errors.New("image host needs a command: service create … host COMMAND")
	case spec.Command == model.ImageHost:
		argv = spec.Args
	default:
		argv = namedProgram(path.Base(spec.Command), spec)
	}
	return argv, "", r.checkProgram(argv[0])
}
