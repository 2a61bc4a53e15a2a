package sandbox

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Attached configures Attach.
type Attached struct {
	// ResolvConf is the file in which programs find their name servers
	// ("/etc/resolv.conf"). While attached it names the node's resolver. Empty: Attach
	// changes no file.
	ResolvConf string
	// Into is the namespace to connect; nil: that of this process. With Into,
	// ResolvConf has no effect.
	Into *Namespace
	// Ready is called when the node forwards packets and answers DNS queries.
	Ready func()
	// Notice is called with messages for the user.
	Notice func(string)
}

// ErrStopped is returned by Attach if a user of the node ended the connection.
var ErrStopped = errors.New("stopped by the node")

// Attach connects the network namespace of this process, usually that of a container,
// to the networks of a spec. It creates the devices here and passes their descriptors
// to the node, which forwards the packets. This needs CAP_NET_ADMIN and the TUN device,
// but no key. NodeSocket must be the path of the node's socket as this process sees it.
//
// Attach returns nil when ctx ends, and an error if the node ends the connection. It
// stays connected across restarts of the node. The devices are removed when it returns,
// and also if this process is killed.
func Attach(ctx context.Context, spec Spec, opts Attached) error {
	if err := prepareSpec(&spec); err != nil {
		return err
	}
	if err := checkTUN(tunPath); err != nil {
		return err
	}
	if opts.Into != nil {
		return attachInto(ctx, &spec, opts)
	}
	devices, err := attachDevices(&spec, "", false)
	defer closeFiles(devices)
	if err != nil {
		return explainDevices(err)
	}
	names, sockets, err := attachResolver(&spec, opts.ResolvConf)
	defer closeFiles(sockets)
	if err != nil {
		return err
	}
	made := &madeDevices{}
	if made.queues, err = descriptors(devices); err != nil {
		return err
	}
	if made.resolver, err = descriptors(sockets); err != nil {
		return err
	}
	a := attachment{opts: opts, names: names}
	defer a.names.restore()
	self, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		self = -1 // `ovnd ps` then shows no process
	}
	defer closePIDFD(self)
	return a.run(ctx, &spec, made, self)
}

// attachInto is like Attach, for the namespace of other processes.
func attachInto(ctx context.Context, spec *Spec, opts Attached) error {
	made, err := opts.Into.makeDevices(spec)
	if err != nil {
		return err
	}
	defer made.close()
	opts.Into.Resolver = made.address
	process := -1
	if opts.Into.process != nil {
		process = int(opts.Into.process.Fd())
	}
	watching, cancel := context.WithCancel(ctx)
	defer cancel()
	a := attachment{opts: opts, names: &resolvFile{}, ended: opts.Into.ended(watching)}
	return a.run(ctx, spec, made, process)
}

// explainDevices adds the options that a container needs to a permission error.
func explainDevices(err error) error {
	if errors.Is(err, unix.EPERM) || errors.Is(err, unix.EACCES) {
		return fmt.Errorf("this user may not add devices to this network namespace: name another one with --pid or --netns, or start this container as root with --cap-add NET_ADMIN --device %s: %w", tunPath, err)
	}
	return err
}

// An attachment is the state of a running Attach.
type attachment struct {
	opts  Attached
	names *resolvFile
	ended <-chan struct{} // closed when the container has ended; nil: this process ends with it
	ready bool
	node  *packetConn // nil: not connected
}

// run passes the devices to the node and handles its messages. pidfd is the process
// that `ovnd ps` shows, or -1.
func (a *attachment) run(ctx context.Context, spec *Spec, made *madeDevices, pidfd int) error {
	link := newLink(spec, made.queues)
	link.resolver, link.inside = made.resolver, made.inside
	link.set(commandState{Started: time.Now()}, pidfd)

	linked, cancel := context.WithCancel(context.WithoutCancel(ctx))
	events, done := make(chan nodeEvent), make(chan struct{})
	go func() {
		defer close(done)
		link.run(linked, events)
	}()
	defer func() { <-done }()
	defer cancel()
	defer a.tellExited()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-a.ended:
			return nil
		case e := <-events:
			err := a.event(e)
			closeAll(e.fds)
			if err != nil {
				return err
			}
		}
	}
}

// tellExited tells the node that the attachment ends on purpose.
func (a *attachment) tellExited() {
	if a.node != nil {
		// Errors do not matter, because they mean that the node is not running.
		_ = a.node.sendInTime(initMessage{Kind: eventExited, Exit: &ExitStatus{FinishedAt: time.Now()}})
	}
}

// event handles a message of the node. It returns an error if that ends the attachment.
func (a *attachment) event(e nodeEvent) error {
	if e.lost {
		a.node = nil
		a.opts.Notice("the node has stopped: its networks do not work until it runs again")
		return nil
	}
	switch e.m.Kind {
	case nodeAttached:
		a.node = e.conn
		if a.ready {
			a.opts.Notice("the node runs again")
			return nil
		}
		a.ready = true
		if err := a.names.replace(); err != nil {
			return fmt.Errorf("%w (with --dns=false the file is not changed)", err)
		}
		a.opts.Ready()
	case nodeRefused:
		return errors.New(e.m.Text)
	case nodeGone, nodeGoodbye:
		return fmt.Errorf("the node has ended the attachment: %s", orGoingDown(e.m.Text))
	case nodeStop:
		return ErrStopped
	case nodeSignal:
		if e.m.Exec == 0 && deadly(syscall.Signal(e.m.Signal)) {
			return ErrStopped
		}
	case nodeExec:
		// Users of the node must not execute programs in somebody else's container.
		status := ExitStatus{Code: ExitNotExecutable, Error: "nothing can be executed here by the node: use the container's own exec", FinishedAt: time.Now()}
		_ = e.conn.sendInTime(initMessage{Kind: eventExecFailed, Exec: e.m.Exec, Exit: &status}) // an error means that the node is not running
	}
	return nil
}

func orGoingDown(text string) string {
	if text == "" {
		return "it is shutting down"
	}
	return text
}

// descriptors returns the descriptors of files. The files still own them.
func descriptors(files []*os.File) ([]int, error) {
	fds := make([]int, 0, len(files))
	for _, f := range files {
		raw, err := f.SyscallConn() // not Fd, which would make the file blocking
		if err == nil {
			err = raw.Control(func(fd uintptr) { fds = append(fds, int(fd)) })
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", f.Name(), err)
		}
	}
	return fds, nil
}

func closeFiles(files []*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}
