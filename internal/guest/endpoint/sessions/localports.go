package sessions

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"

	"github.com/ovnd/ovnd/internal/tcp/listeners"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/netstack/proxy"
)

// localPorts forwards ports of the machine's localhost to the TCP listeners of a command in a sandbox, for
// the user's browser and debugger. One goroutine uses it.
type localPorts struct {
	command *command
	notices notices
	log     *slog.Logger
	open    map[uint16]*localPort // by the command's port; at most maxExposedPorts
	serving sync.WaitGroup
}

type localPort struct {
	forward proxy.Forward
	stop    context.CancelFunc
}

// update follows the command's sockets. The service's ports stay open while the command restarts.
func (l *localPorts) update(ctx context.Context, sockets []listeners.Socket) {
	isDeclared := func(port uint16) bool { return slices.Contains(l.command.declared, networkPort{"tcp", port}) }
	for port, p := range l.open {
		if !isDeclared(port) && p.forward.Active() == 0 && len(listeners.At(sockets, "tcp", port)) == 0 {
			p.stop()
			delete(l.open, port)
		}
	}
	for _, s := range sockets {
		port := s.Addr.Port()
		isServer := port < firstEphemeralPort || isDeclared(port)
		wanted := s.Own && s.Protocol == "tcp" && isServer
		if wanted && l.open[port] == nil && len(l.open) < maxExposedPorts {
			l.open[port] = l.forward(ctx, port)
		}
	}
}

// forward opens the same port on the machine, or a free port if that fails, and tells the user which port it has opened.
func (l *localPorts) forward(ctx context.Context, port uint16) *localPort {
	ctx, stop := context.WithCancel(ctx)
	p := &localPort{stop: stop, forward: proxy.Forward{Log: l.log, Dial: func(ctx context.Context) (net.Conn, error) {
		sockets, err := l.command.socketsAt(networkPort{"tcp", port})
		if len(sockets) == 0 {
			return nil, cmp.Or(err, errNotServed)
		}
		return l.command.dialOwn(ctx, sockets)
	}}}
	why := ""
	ln, err := listenLocal(fmt.Sprint("localhost:", port))
	if err != nil {
		why = fmt.Sprintf(" (this machine's port %d is in use or needs root)", port)
		ln, err = listenLocal("localhost:0")
	}
	if err != nil {
		l.notices.Notify(fmt.Sprintf("warning: programs of this machine cannot reach the command's port %d: %v", port, err))
		return p
	}
	l.notices.Notify(fmt.Sprintf("localhost:%d leads to the command's port %d%s", serving.AddrPort(ln.Addr()).Port(), port, why))
	l.serving.Go(func() { _ = p.forward.Serve(ctx, ln) }) // it fails only if ln is closed
	return p
}
