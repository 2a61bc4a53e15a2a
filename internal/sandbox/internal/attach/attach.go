package attach

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/internal/netdev"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// Options configures Attach.
type Options struct {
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

// Run connects the network namespace of this process, usually that of a container, to
// the networks of a spec. See sandbox.Attach.
func Run(ctx context.Context, spec model.Spec, opts Options) error {
	if err := protocol.PrepareSpec(&spec); err != nil {
		return err
	}
	if err := sys.CheckTUN(sys.TUNPath); err != nil {
		return err
	}
	if opts.Into != nil {
		return attachInto(ctx, &spec, opts)
	}
	devices, err := netdev.AddDevices(&spec, "", false)
	defer sys.CloseFiles(devices)
	if err != nil {
		return netdev.ExplainDevices(err)
	}
	names, sockets, err := attachResolver(&spec, opts.ResolvConf)
	defer sys.CloseFiles(sockets)
	if err != nil {
		return err
	}
	made := &madeDevices{}
	if made.queues, err = sys.Descriptors(devices); err != nil {
		return err
	}
	if made.resolver, err = sys.Descriptors(sockets[:protocol.ResolverSockets]); err != nil {
		return err
	}
	a := attachment{opts: opts, names: names}
	defer a.names.restore()
	self, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		self = -1 // `ovnd ps` then shows no process
	}
	defer sys.ClosePIDFD(self)
	return a.run(ctx, &spec, made, self)
}

// attachInto is like Attach, for the namespace of other processes.
func attachInto(ctx context.Context, spec *model.Spec, opts Options) error {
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

// An attachment is the state of a running Attach.
type attachment struct {
	opts  Options
	names *resolvFile
	ended <-chan struct{} // closed when the container has ended; nil: this process ends with it
	ready bool
	node  *protocol.Conn // nil: not connected
}

// run passes the devices to the node and handles its messages. pidfd is the process
// that `ovnd ps` shows, or -1.
func (a *attachment) run(ctx context.Context, spec *model.Spec, made *madeDevices, pidfd int) error {
	link := protocol.NewLink(spec, made.queues)
	link.Resolver, link.Inside = made.resolver, made.inside
	link.Set(protocol.CommandState{Started: time.Now()}, pidfd)

	linked, cancel := context.WithCancel(context.WithoutCancel(ctx))
	events, done := make(chan protocol.LinkEvent), make(chan struct{})
	go func() {
		defer close(done)
		link.Run(linked, events)
	}()
	defer func() { <-done }()
	defer cancel()
	defer a.reportExit()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-a.ended:
			return nil
		case e := <-events:
			err := a.event(e)
			sys.CloseFDs(e.FDs)
			if err != nil {
				return err
			}
		}
	}
}

// reportExit tells the node that the attachment ends on purpose.
func (a *attachment) reportExit() {
	if a.node != nil {
		// Errors do not matter, because they mean that the node is not running.
		_ = a.node.SendInTime(protocol.ShimMessage{Kind: protocol.EventExited, Exit: &protocol.ExitStatus{FinishedAt: time.Now()}})
	}
}

// event handles a message of the node. It returns an error if that ends the attachment.
func (a *attachment) event(e protocol.LinkEvent) error {
	if e.Lost {
		a.node = nil
		a.opts.Notice("the node has stopped: its networks do not work until it runs again")
		return nil
	}
	switch e.Message.Kind {
	case protocol.NodeAttached:
		a.node = e.Conn
		if a.ready {
			a.opts.Notice("the node runs again")
			return nil
		}
		a.ready = true
		if err := a.names.replace(); err != nil {
			return fmt.Errorf("%w (with --dns=false the file is not changed)", err)
		}
		a.opts.Ready()
	case protocol.NodeRefused:
		return errors.New(e.Message.Text)
	case protocol.NodeGone, protocol.NodeGoodbye:
		return fmt.Errorf("the node has ended the attachment: %s", orGoingDown(e.Message.Text))
	case protocol.NodeStop:
		return ErrStopped
	case protocol.NodeSignal:
		if e.Message.Exec == 0 && sys.IsFatal(syscall.Signal(e.Message.Signal)) {
			return ErrStopped
		}
	case protocol.NodeExec:
		// Users of the node must not execute programs in somebody else's container.
		status := protocol.ExitStatus{Code: protocol.ExitNotExecutable, Error: "the node cannot run commands in an attached container: use the exec command of its engine", FinishedAt: time.Now()}
		_ = e.Conn.SendInTime(protocol.ShimMessage{Kind: protocol.EventExecFailed, Exec: e.Message.Exec, Exit: &status}) // an error means that the node is not running
	}
	return nil
}

func orGoingDown(text string) string {
	if text == "" {
		return "it is shutting down"
	}
	return text
}
