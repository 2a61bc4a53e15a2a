package node

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/user"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/moby/sys/signal"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/discovery/directory"
	"github.com/ovnd/ovnd/node/images"
	"github.com/ovnd/ovnd/sandbox"
)

// whoamiName is the name under which this program runs as the built-in server.
const whoamiName = "ovnd-whoami"

// command returns what the sandbox of a task runs.
func (t *taskRunner) command(task *cluster.Task) (sandbox.Task, error) {
	var argv []string
	var file string
	if !images.RunsImage(task) { // what an image says is known once it is there: see images.prepare
		var err error
		if argv, file, err = t.program(task); err != nil {
			return sandbox.Task{}, err
		}
		if err := t.check(task); err != nil {
			return sandbox.Task{}, err
		}
	}
	cmd := sandbox.Task{
		Path: file, Args: argv, Env: taskEnv(task, t.hostname), Dir: cmp.Or(task.Dir, "/"), Ulimits: taskUlimits(task),
		Sysctls: task.Sysctls,
		TTY:     task.TTY, OpenStdin: task.OpenStdin, Orphan: orphanTimeout,
	}
	for _, m := range task.Mounts {
		mount := sandbox.Mount{Source: m.Source, Target: m.Target, ReadOnly: m.ReadOnly}
		var err error
		if mount.Source, mount.Entry, err = t.images.ReplaceSource(m.Source); err != nil {
			return cmd, err
		}
		cmd.Mounts = append(cmd.Mounts, mount)
	}
	for _, f := range task.Files {
		cmd.Files = append(cmd.Files, sandbox.File{Target: f.Target, Data: f.Data, Mode: f.Mode, UID: f.UID, GID: f.GID})
	}
	return cmd, nil
}

// checkNew returns everything that keeps this node, the only one for a new service, from
// running its tasks.
func (t *taskRunner) checkNew(task *cluster.Task) error {
	err := t.check(task)
	if !images.RunsImage(task) {
		_, _, missing := t.program(task)
		err = errors.Join(missing, err)
	}
	return err
}

// check returns everything that keeps this node from running a task, a missing
// program aside.
func (t *taskRunner) check(task *cluster.Task) error {
	errs := []error{sandbox.CheckUlimits(taskUlimits(task))}
	if images.RunsImage(task) { // an image has its own users and folders
		errs = append(errs, t.checkContainers())
	} else {
		errs = append(errs, checkUser(task.User), t.checkDir(task))
	}
	for _, m := range task.Mounts {
		if m.Type != cluster.MountBind || images.IsDockerPath(m.Source) {
			continue
		}
		if _, err := os.Stat(m.Source); err != nil {
			errs = append(errs, fmt.Errorf("invalid mount config for type \"bind\": bind source path does not exist: %s", m.Source))
		}
	}
	return errors.Join(errs...)
}

// checkDir returns an error if the working folder of a task exists neither on this
// node nor below one of its mounts.
func (t *taskRunner) checkDir(task *cluster.Task) error {
	if task.Dir == "" {
		return nil
	}
	for _, m := range task.Mounts {
		if strings.HasPrefix(task.Dir+"/", strings.TrimSuffix(m.Target, "/")+"/") {
			return nil // its source may have it
		}
	}
	for _, f := range task.Files {
		if strings.HasPrefix(f.Target, strings.TrimSuffix(task.Dir, "/")+"/") {
			return nil // created for the file
		}
	}
	if info, err := os.Stat(task.Dir); err != nil || !info.IsDir() {
		return fmt.Errorf("--workdir %s: node %s has no such folder", task.Dir, t.hostname)
	}
	return nil
}

func taskUlimits(task *cluster.Task) []sandbox.Ulimit {
	list := make([]sandbox.Ulimit, 0, len(task.Ulimits))
	for _, u := range task.Ulimits {
		list = append(list, sandbox.Ulimit{Name: u.Name, Soft: u.Soft, Hard: u.Hard})
	}
	return list
}

// program returns the arguments to execute for a task's image. file is the program,
// or empty if it is argv[0] on the PATH.
func (t *taskRunner) program(task *cluster.Task) (argv []string, file string, err error) {
	if len(task.Program) > 0 {
		argv = slices.Concat(task.Program, task.Args)
		return argv, "", t.mustFind(argv[0])
	}
	switch {
	case task.Command == images.Whoami:
		return slices.Concat([]string{whoamiName}, task.Args), "/proc/self/exe", nil
	case task.Command == images.Sidecar:
		file, argv = sandbox.Waiter(task.Name)
		return argv, file, nil
	case task.Command == images.Host && len(task.Args) == 0:
		return nil, "", errors.New("image host needs a command: service create … host COMMAND")
	case task.Command == images.Host:
		return task.Args, "", t.mustFind(task.Args[0])
	}
	name := path.Base(task.Command)
	task.StopSignal = cmp.Or(task.StopSignal, programSignals[name])
	return namedProgram(name, task), "", t.mustFind(name)
}

// mustFind returns an error if this node does not have the program.
func (t *taskRunner) mustFind(name string) error {
	if strings.Contains(name, "/") {
		if st, err := os.Stat(name); err != nil || st.IsDir() || st.Mode()&0o111 == 0 {
			return fmt.Errorf("node %s has no program %s: install it there, or constrain the service to nodes that have it", t.hostname, name)
		}
		return nil
	}
	if images.OnPath(name) {
		return nil
	}
	return fmt.Errorf("No such image: %s, and node %s has no program %q on its PATH. For the image: ovnd image pull %s, then create the service again. For the program: install it there, or constrain the service to nodes that have it, Docker's with engine.labels.ovnd!=true", name, t.hostname, name, name) //nolint:staticcheck // Docker's words
}

// taskEnv returns a task's whole environment. Of the node's own variables it has
// only PATH, HOME, USER and LANG.
func taskEnv(task *cluster.Task, node string) []string {
	env := []string{
		"PATH=" + images.TaskPath(),
		"OVND_NODE_NAME=" + node,
		"OVND_SERVICE_NAME=" + task.ServiceName,
		"OVND_TASK_ID=" + task.ID,
		"OVND_TASK_NAME=" + task.Name,
		"OVND_TASK_SLOT=" + strconv.FormatUint(task.Slot, 10),
	}
	for _, name := range []string{"HOME", "USER", "LANG"} {
		if v, ok := os.LookupEnv(name); ok {
			env = append(env, name+"="+v)
		}
	}
	for _, kv := range task.Env {
		name, _, set := strings.Cut(kv, "=")
		env = slices.DeleteFunc(env, func(old string) bool { return strings.HasPrefix(old, name+"=") })
		if set {
			env = append(env, kv)
		}
	}
	return env
}

// checkUser returns an error if a task wants another user than the node's.
func checkUser(name string) error {
	if name == "" {
		return nil
	}
	name, _, _ = strings.Cut(name, ":")
	uid := strconv.Itoa(os.Geteuid())
	if name == uid {
		return nil
	}
	if u, err := user.Lookup(name); err == nil && u.Uid == uid {
		return nil
	}
	return fmt.Errorf("--user %s: this node runs tasks as its own user, uid %s: leave the option out", name, uid)
}

func stopSignal(name string) (syscall.Signal, error) {
	s, err := signal.ParseSignal(name)
	if err != nil {
		return 0, fmt.Errorf("--stop-signal: %w", err)
	}
	return s, nil
}

// hostGateway stands for the machine's address in --host NAME:host-gateway.
const hostGateway = "host-gateway"

// taskSpec returns the spec of a task's sandbox without interfaces. host is the
// address by which sandboxes reach the machine.
func taskSpec(task *cluster.Task, host netip.Addr) (sandbox.Spec, error) {
	spec := sandbox.Spec{Name: task.Name, Hostname: task.Hostname}
	for _, line := range task.Hosts {
		fields := strings.Fields(line)
		if len(fields) < 2 {
			return spec, fmt.Errorf("--host %q: want an address and names", line)
		}
		addr, err := host, error(nil)
		if fields[0] != hostGateway {
			addr, err = netip.ParseAddr(fields[0])
		}
		if err != nil {
			return spec, fmt.Errorf("--host %q: %w", line, err)
		}
		spec.Hosts = append(spec.Hosts, sandbox.HostEntry{Addr: addr, Names: fields[1:]})
	}
	return spec, nil
}

// taskAttachment returns a task's attachment to one of its networks.
func taskAttachment(task *cluster.Task, nw cluster.TaskNetwork) attachment {
	b := &serviceBinding{ID: task.ServiceID, Name: task.ServiceName, VIP: nw.VIP, Aliases: nw.Aliases, Way: task.Way}
	if nw.Network.Ingress {
		b.Ports = ingressPorts(task)
	}
	return attachment{
		Attachment: cluster.Attachment{TaskID: task.ID, Network: nw.Network, Addrs: nw.Addrs},
		Service:    b,
	}
}

func ingressPorts(task *cluster.Task) []directory.Port {
	var ports []directory.Port
	for _, p := range task.Ports {
		if !p.HostMode {
			ports = append(ports, p.Port)
		}
	}
	return ports
}
