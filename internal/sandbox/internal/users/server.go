package users

import (
	"errors"
	"fmt"
	"io"
	"math"
	"runtime"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/image/owners"
	"github.com/ovnd/ovnd/internal/sandbox/internal/seccomp"
)

// maxWorkers limits the goroutines that answer the processes of a filter.
const maxWorkers = 4

// Config describes the first process of a filter.
type Config struct {
	Mode
	User   owners.Owner
	Groups []byte // as the kernel has them
	// Inodes gets the lines of an [owners.InodesFile], with Owners.
	Inodes io.Writer
	// HasVolumes makes the files of other mounts than the root belong to each caller, until chown gives them an owner.
	HasVolumes bool
	// NoNewPrivileges takes the effect from set-user-ID programs.
	NoNewPrivileges bool
	// Warnings gets lines for the user; it may be nil.
	Warnings io.Writer
	// Filters is the number of seccomp filters that the process has beyond the server's.
	Filters int
	// RawSockets is set if the process has NET_RAW.
	RawSockets bool
	// Command returns the process ID of the container's command, with SharedProc.
	Command func() int
	// NewNamespace returns a new user namespace inside parent, in which the user outside is the user inside. If it is nil,
	// processes stay in their namespace, and so keep their capabilities.
	NewNamespace func(parent int, inside, outside owners.Owner) (fd int, err error)
}

func (c *Config) isStep() bool { return c.Owners && !c.HasVolumes }

// A Server answers the calls of the processes that have one filter.
type Server struct {
	cfg      Config
	listener int
	root     unix.Statfs_t // of the container's root
	warnOnce sync.Once
	held     map[uint32]heldCall // by thread; only workInterruptible has any
	first    credentials
	// repeating are the threads that repeat a call, for the kernel to execute. It is empty with several workers.
	repeating map[uint32]bool
	*tables
}

// The servers of a container's command and of the commands beside it share their tables. A shim has one container.
var sharedTables = sync.OnceValue(func() *tables {
	return &tables{
		indexes: make(map[credentials]int), inodes: make(map[fileID]owners.Owner),
		stubs: make(map[mappedFile][]stub), namespaces: make(map[namespaceKey]int),
	}
})

type tables struct {
	mu      sync.Mutex
	known   []credentials // by index: see credentialsOf
	indexes map[credentials]int
	inodes  map[fileID]owners.Owner // of files that cannot have the attribute
	stubs   map[mappedFile][]stub

	namespacesMu sync.Mutex
	namespaces   map[namespaceKey]int // descriptors
}

// A fileID has the file's type too, because inodes are used again.
type fileID struct {
	dev, ino uint64
	kind     uint32
}

// Serve answers the processes of a listener until the last one has ended, and closes the listener. This process
// must have the container's root, and a /proc that shows the container's processes.
func Serve(listener int, cfg Config) {
	defer unix.Close(listener) //nolint:errcheck // nothing was written
	first := credentials{user: sameIDs(cfg.User.UID), group: sameIDs(cfg.User.GID), groups: string(cfg.Groups)}
	s := &Server{
		cfg: cfg, listener: listener, held: make(map[uint32]heldCall),
		first: first, repeating: make(map[uint32]bool), tables: sharedTables(),
	}
	_ = unix.Statfs("/", &s.root) // else no file counts as the container's own
	if isInterruptible() {
		s.workInterruptible()
		return
	}
	var workers sync.WaitGroup
	// Since Linux 6.6 the caller and the server can take turns on one CPU, which is several times as fast.
	_ = unix.IoctlSetInt(listener, unix.SECCOMP_IOCTL_NOTIF_SET_FLAGS, unix.SECCOMP_USER_NOTIF_FD_SYNC_WAKE_UP)
	if cfg.isStep() { // on old kernels further workers would outlive the commands of exec
		for range min(runtime.NumCPU()/2, maxWorkers) - 1 {
			workers.Go(s.work)
		}
	}
	s.work()
	workers.Wait()
}

func (s *Server) work() {
	// Old kernels do not end a receive with the last process. The shim of a step ends then anyway, so it saves the poll.
	for received := false; s.cfg.isStep() && received || s.poll(nil) == unix.POLLIN; {
		received = s.serveOne()
	}
}

// poll returns POLLIN when a call waits, 0 after the timeout, and anything else if no process is left.
func (s *Server) poll(timeout *unix.Timespec) int16 {
	for {
		poll := []unix.PollFd{{Fd: int32(s.listener), Events: unix.POLLIN}}
		switch _, err := unix.Ppoll(poll, timeout, nil); {
		case err == nil && poll[0].Revents != unix.POLLERR: // the listener reports EINTR so
			return poll[0].Revents
		case err != nil && !errors.Is(err, unix.EINTR):
			return unix.POLLERR
		}
	}
}

// serveOne receives a call and answers it. It reports whether there was one.
func (s *Server) serveOne() bool {
	c := call{server: s}
	if _, err := ioctl(s.listener, unix.SECCOMP_IOCTL_NOTIF_RECV, &c.notification); err != nil {
		return false
	}
	if _, stopping := s.held[c.PID]; !stopping { // the stop interrupts this call
		c.answer()
	}
	return true
}

// warn prints the server's first warning, with its cause.
func (s *Server) warn(format string, cause error) {
	if s.cfg.Warnings != nil {
		s.warnOnce.Do(func() { fmt.Fprintf(s.cfg.Warnings, format, cause) })
	}
}

// A result is the answer to a call.
type result struct {
	value int64
	errno unix.Errno
	// byKernel lets the kernel execute the call.
	byKernel bool
	// interrupted means that the call had no effect, and the thread needs no answer.
	interrupted bool
}

var (
	success  = result{}
	byKernel = result{byKernel: true}
)

func value(v uint32) result { return result{value: int64(v)} }

// outcome returns the result of a call that has ended with err.
func outcome(err error) result {
	switch {
	case err == nil:
		return success
	case errors.Is(err, errInterrupted):
		return result{interrupted: true}
	case errors.Is(err, errUntraceable):
		return byKernel
	}
	if errno, ok := errors.AsType[unix.Errno](err); ok {
		return result{errno: errno}
	}
	return result{errno: unix.EIO}
}

func (c *call) answer() {
	defer c.closeFiles()
	r := c.handle()
	switch {
	case c.answered:
	case c.held:
		c.server.held[c.PID] = heldCall{c.At, r}
	default:
		c.send(r)
	}
}

func (c *call) send(r result) {
	out := response{ID: c.ID, Value: r.value, Error: -int32(r.errno)}
	if r.byKernel {
		out.Flags = unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE
	}
	_, _ = ioctl(c.server.listener, unix.SECCOMP_IOCTL_NOTIF_SEND, &out) // fails if the process was killed meanwhile
}

// handle runs the handler of the call's rule.
func (c *call) handle() result {
	abi, number := seccomp.Identify(c.Arch, c.Number)
	c.abi = abi
	if abi.Is32Bit() {
		for i := range c.Args {
			c.Args[i] &= math.MaxUint32
		}
	}
	if h := handlers()[callID{abi, number}]; h != nil {
		return h(c, c.Args)
	}
	return byKernel
}
