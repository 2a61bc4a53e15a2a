package workload

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/util/backoff"
)

const (
	// listenTimeout is how long a program without TUN may take until it listens on its
	// port. No client can reach it before.
	listenTimeout = time.Minute
	// sandboxListenTimeout is the same for a program in a sandbox. It is shorter because
	// the program may listen on other ports than those that the node knows.
	sandboxListenTimeout = 5 * time.Second
	// listenInterval is the time between two checks, and listenFirst the first one. It
	// doubles up to listenInterval.
	listenInterval = 50 * time.Millisecond
	listenFirst    = 2 * time.Millisecond
)

// tcpListen is TCP_LISTEN of the kernel's include/net/tcp_states.h.
const tcpListen = 10

// waitListening waits until a task's program listens, so that the first connection to a
// new task is not refused. It does nothing for a service with a health check or with
// --no-healthcheck.
func (t *Task) waitListening(ctx context.Context) error {
	if t.spec.Health != nil || t.spec.HostNetwork {
		return nil
	}
	if !t.bare {
		if pid, _ := t.initSession().Command(); pid != 0 {
			patience, cancel := context.WithTimeout(ctx, sandboxListenTimeout)
			defer cancel()
			untilSandboxListens(patience, pid, t.spec, t.ended)
		}
		return ctx.Err()
	}
	t.mu.Lock()
	local := t.local
	t.mu.Unlock()
	patience, cancel := context.WithTimeout(ctx, listenTimeout)
	defer cancel()
	err := untilListening(patience, local, t.ended)
	if err == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	return errors.Join(err, t.shutDown(ctx, model.StopOptions{}))
}

// untilSandboxListens returns when a process in the network namespace of pid listens on one
// of the task's TCP ports, gone is closed, or ctx ends. It opens
// no connection, which the program would notice.
func untilSandboxListens(ctx context.Context, pid int, task *cluster.Task, gone <-chan struct{}) {
	ports, _ := targetPorts(task) // an error concerns nodes without TUN only
	ports = slices.DeleteFunc(ports, func(p directory.Port) bool { return p.Protocol != directory.TCP })
	if len(ports) == 0 {
		return
	}
	for wait := backoff.New(listenFirst, listenInterval); !listens(pid, ports); {
		select {
		case <-time.After(wait.Next()):
		case <-gone:
			return
		case <-ctx.Done():
			return
		}
	}
}

// listens reports whether a process listens on one of the ports, or whether that cannot
// be known.
func listens(pid int, ports []directory.Port) bool {
	sockets, err := tcpSockets(pid)
	if err != nil {
		return true
	}
	for _, s := range sockets {
		if s.St == tcpListen && slices.ContainsFunc(ports, func(p directory.Port) bool { return uint64(p.Target) == s.LocalPort }) {
			return true
		}
	}
	return false
}

// untilListening returns nil when the port that PORT stands for accepts connections or
// gone is closed, and an error for the user if ctx ends first. It cannot check a task
// that has only UDP ports.
func untilListening(ctx context.Context, ports []localPort, gone <-chan struct{}) error {
	i := slices.IndexFunc(ports, func(p localPort) bool { return p.Protocol == directory.TCP && p.Local == ports[0].Local })
	if i < 0 {
		return nil
	}
	to := net.JoinHostPort("127.0.0.1", strconv.Itoa(int(ports[i].Local)))
	for {
		if c, err := new(net.Dialer).DialContext(ctx, "tcp", to); err == nil {
			return c.Close()
		}
		select {
		case <-time.After(listenInterval):
		case <-gone:
			return nil // the caller of WaitTask gets the exit status
		case <-ctx.Done():
			return fmt.Errorf(`nothing listens on $PORT (%d): on this node, which has no sandboxes, a program must listen there: sh -c 'exec my-server --port "$PORT"'`, ports[i].Local)
		}
	}
}
