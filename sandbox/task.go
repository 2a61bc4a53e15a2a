package sandbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/sandbox/container"
)

// DefaultOrphan is how long a task lives without a node.
const DefaultOrphan = 10 * time.Second

// startTimeout limits the wait for a task's init. An init that fails is noticed at once;
// one that works takes many seconds if the machine has far more to do than it can.
const startTimeout = time.Minute

// A Task is the command of a sandbox that Start creates. It has no terminal of the
// user, and the node controls it.
type Task struct {
	Path      string   // executed; empty: Args[0] is looked up in Env's PATH
	Args, Env []string // Env is the whole environment; HOSTNAME is added if it lacks that
	Dir       string   // empty: /
	TTY       bool     // a terminal of its own, whose output goes to the log
	// Rows and Columns are the first size of the terminal; 0: none.
	Rows, Columns uint16
	OpenStdin     bool // keep standard input open; otherwise it is /dev/null
	// StdinOnce closes standard input at the end of the [Console]'s input.
	StdinOnce bool
	// Single ends all processes with the command, as in a container. Otherwise a daemon
	// that the command leaves behind takes its place.
	Single bool

	// Private are the nodes' private folders as absolute paths, inner ones first. The
	// task sees them empty. A mount may still have its source in one: that is how
	// containers get Docker's socket.
	Private []string
	Mounts  []Mount
	Files   []File
	Ulimits []Ulimit
	Sysctls map[string]string // of the network namespace: net.ipv4.ip_forward
	// Cgroup is the folder of a cgroup (v2) for the command and processes of Exec. The
	// init stays outside. Empty: no separate cgroup.
	Cgroup string
	// Container makes the task run from an image. Nil: it uses the machine's files.
	Container *Container
	Log       LogConfig
	// Orphan is how long the task lives without a node. Then all its processes are
	// killed. 0: DefaultOrphan.
	Orphan time.Duration
}

// A Mount binds a file or folder of the host to a path in the sandbox.
type Mount struct {
	Source, Target string // absolute
	ReadOnly       bool
	// Entry makes Target a link to the entry of this name in the folder Source. The
	// link stays valid when the entry is replaced, for example a socket by a restart of
	// its server.
	Entry string
}

// A File exists only in memory: a secret or config.
type File struct {
	Target string // absolute
	Data   []byte
	Mode   fs.FileMode // permission bits
	// UID and GID are the owner in a container with several user IDs.
	UID, GID int
}

// A Child is a task's init, for the process that started it.
type Child struct {
	pid  int
	done chan struct{}
}

// PID returns the host's process ID of the init.
func (c *Child) PID() int { return c.pid }

// Done returns a channel that is closed when the init has ended. The Session has the
// command's exit status.
func (c *Child) Done() <-chan struct{} { return c.done }

// starts limits the inits that start at the same time. Each takes a processor for tens
// of milliseconds, which forwarding needs too.
var starts = make(chan struct{}, max(1, runtime.NumCPU()/2))

// maxStartWait limits how long a task waits for others to start, because nodes remove a
// sandbox whose init does not connect in time.
const maxStartWait = 5 * time.Second

// Start creates a sandbox and returns when its init runs. The init connects to the
// node's Server, and starts the task when the server has attached it. The init has its
// own session and does not depend on this process: neither its death nor its signals
// affect it. If ctx ends before the init is ready, the init is killed.
func Start(ctx context.Context, spec Spec, t Task) (*Child, error) {
	return StartWith(ctx, spec, t, nil)
}

// StartWith is like Start, with a console for the command; nil: none.
func StartWith(ctx context.Context, spec Spec, t Task, c *Console) (*Child, error) {
	if len(t.Args) == 0 {
		return nil, errors.New("no command given")
	}
	if err := prepareSpec(&spec); err != nil {
		return nil, err
	}
	if err := CheckUlimits(t.Ulimits); err != nil {
		return nil, err
	}
	if spec.Bare {
		if len(t.Mounts)+len(t.Files) > 0 || spec.Resolver {
			return nil, errors.New("a task without namespaces has neither names nor files of its own")
		}
	} else if err := checkDevices(&spec); err != nil {
		return nil, err
	}
	if t.Orphan <= 0 {
		t.Orphan = DefaultOrphan
	}
	if t.Dir == "" {
		t.Dir = "/"
	}
	select {
	case starts <- struct{}{}:
		defer func() { <-starts }()
	case <-time.After(maxStartWait):
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	child, err := startTask(ctx, spec, t, c, !spec.Bare)
	if errors.Is(err, errNoProc) {
		child, err = startTask(ctx, spec, t, c, false)
	}
	return child, err
}

func startTask(ctx context.Context, spec Spec, t Task, with *Console, pidns bool) (*Child, error) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = null.Close() }()
	cfg := startConfig{
		Spec: spec, Args: t.Args, Env: lastWins(slices.Concat([]string{"HOSTNAME=" + model.Hostname(&spec)}, t.Env)), Dir: t.Dir, PIDNS: pidns, Task: &t,
		Console: with != nil,
	}
	files := Command{Stdin: null, Stdout: null, Stderr: null}
	if with != nil {
		files = Command{Stdin: cmp.Or(with.Stdin, null), Stdout: cmp.Or(with.Stdout, null), Stderr: cmp.Or(with.Stderr, null)}
	}
	log, err := openLogFolder(t.Log)
	if err != nil {
		return nil, err
	}
	defer func() { _ = log.Close() }()
	proc, control, err := startInit(cfg, files, log)
	if err != nil {
		return nil, err
	}
	c := &Child{pid: proc.Process.Pid, done: make(chan struct{})}
	go func() {
		defer close(c.done)
		awaitExit(c.pid)
		_ = proc.Wait() // the status says nothing: see Session
	}()
	if err := awaitInit(ctx, control, startTimeout); err != nil {
		_ = proc.Process.Kill()
		<-c.done
		return nil, err
	}
	return c, nil
}

// awaitInit waits until the init has set up its sandbox. The error is
// [os.ErrDeadlineExceeded] if that takes longer than timeout.
func awaitInit(ctx context.Context, control *packetConn, timeout time.Duration) error {
	defer func() { _ = control.Close() }()
	stop := context.AfterFunc(ctx, func() { _ = control.Close() })
	defer stop()
	if err := control.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	var m controlMessage
	if err := control.receiveInto(&m); err != nil {
		return errors.Join(ctx.Err(), fmt.Errorf("the sandbox's init did not start: %w", err))
	}
	switch m.Kind {
	case controlReady:
		return nil
	case controlNoProc:
		return errNoProc
	}
	return &exitError{code: m.Code, err: errors.New(m.Text)}
}

// stageTask adds a task's files and creates the targets of its mounts.
func stageTask(t *Task, ts *targets) error {
	if t == nil {
		return nil
	}
	for i, m := range t.Mounts {
		if err := ts.stageEntry(i, &m); err != nil {
			return fmt.Errorf("bind mount of %s on %s: %w", m.Source, m.Target, err)
		}
		if below(m.Target, staging) {
			continue // it belongs to the user: see bindMount
		}
		if _, err := ts.make(m.Target, ts.sources[i].folder); err != nil {
			return fmt.Errorf("bind mount of %s on %s: %w", m.Source, m.Target, err)
		}
	}
	for i, f := range t.Files {
		if err := putFile(&f, ts, filepath.Join(staging, fmt.Sprintf("file%d", i))); err != nil {
			return fmt.Errorf("secret or config %s: %w", f.Target, err)
		}
	}
	return nil
}

// below reports whether path is in the folder dir.
func below(path, dir string) bool {
	return strings.HasPrefix(filepath.Clean(path)+"/", dir+"/")
}

// bindMounts makes a task's mounts.
func bindMounts(t *Task, sources []mountSource) error {
	if t == nil {
		return nil
	}
	for i, m := range t.Mounts {
		if err := bindMount(&m, sources[i]); err != nil {
			return fmt.Errorf("bind mount of %s on %s: %w", m.Source, m.Target, err)
		}
	}
	return nil
}

func bindMount(m *Mount, from mountSource) error {
	defer from.close()
	if below(m.Target, staging) {
		if err := makeTarget(m, from.folder); err != nil {
			return err
		}
	}
	if m.Entry != "" {
		return from.bindEntry(m.Target)
	}
	if err := container.CheckKind(m.Source, from.folder, m.Target); err != nil {
		return err
	}
	if err := attachMount(from.fd, m.Target); err != nil {
		return err
	}
	if !m.ReadOnly {
		return nil
	}
	attr := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}
	if err := unix.MountSetattr(unix.AT_FDCWD, m.Target, unix.AT_RECURSIVE, &attr); err != nil {
		return fmt.Errorf("make it read-only: %w", err)
	}
	return nil
}

// makeTarget creates the target of a mount if it does not exist.
func makeTarget(m *Mount, folder bool) error {
	if err := container.CheckTarget(m.Target); err != nil {
		return err
	}
	if _, err := os.Stat(m.Target); err == nil {
		return nil
	}
	if folder {
		return os.MkdirAll(m.Target, 0o755)
	}
	return emptyFile(m.Target)
}

// emptyFile creates a file to mount on, unless it exists.
func emptyFile(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDONLY, 0o600)
	if err != nil {
		return err
	}
	return f.Close()
}

// putFile creates the file at its target, through the temporary file tmp.
func putFile(f *File, ts *targets, tmp string) error {
	if below(f.Target, staging) {
		return fmt.Errorf("its target is in %s, which is the user's: choose another", staging)
	}
	if err := os.WriteFile(tmp, f.Data, f.Mode.Perm()); err != nil {
		return err
	}
	if err := os.Chmod(tmp, f.Mode.Perm()); err != nil { // regardless of the umask
		return err
	}
	target, err := ts.make(f.Target, false)
	if err != nil {
		return err
	}
	return unix.Mount(tmp, target, "", unix.MS_BIND, "")
}

// startTaskCommand starts the command of a task in its own session. Its output goes to
// the log.
func startTaskCommand(cfg *initConfig, log *logWriter) (pid, pidfd int, err error) {
	if err := checkDir(cfg.Dir); err != nil {
		return 0, -1, err
	}
	path, err := cfg.taskPath()
	if err != nil {
		return 0, -1, err
	}
	files, keep, err := taskFiles(cfg.Task, log)
	if err != nil {
		return 0, -1, err
	}
	defer func() {
		for _, f := range files {
			_ = f.Close()
		}
	}()
	pidfd = -1
	attr := &syscall.ProcAttr{
		Dir: cfg.Dir, Env: cfg.Env, Files: []uintptr{files[0].Fd(), files[1].Fd(), files[2].Fd()},
		Sys: &syscall.SysProcAttr{Setsid: true, PidFD: &pidfd, Setctty: cfg.Task.TTY},
	}
	if !cfg.PIDNS {
		attr.Sys.Pdeathsig = unix.SIGKILL
	}
	pid, err = cfg.forkExec("", path, cfg.Args, attr)
	if err != nil {
		return 0, -1, execError(cfg.Args[0], err)
	}
	log.keep(keep)
	return pid, pidfd, nil
}

// CheckWorkdir returns an error if a task cannot start in dir on this machine. It does
// not consider the task's mounts.
func CheckWorkdir(dir string) error {
	if dir == "" {
		return nil
	}
	return checkDir(dir)
}

// checkDir distinguishes a missing working folder from a missing program.
func checkDir(dir string) error {
	folder, err := container.OpenFolder(dir)
	if err != nil {
		return workdirError(err)
	}
	return folder.Close()
}

func workdirError(err error) error {
	return &exitError{code: ExitNotExecutable, err: fmt.Errorf("--workdir must name a folder that the sandbox has: %w", err)}
}

// taskPath returns the file to execute.
func (c *initConfig) taskPath() (string, error) {
	if c.Task.Path != "" {
		return c.Task.Path, nil
	}
	path, err := lookPath(c.Args[0], c.Env, c.Dir)
	if err == nil && !strings.HasPrefix(path, "/") {
		path = inDir(c.Dir, path)
	}
	return path, err
}
