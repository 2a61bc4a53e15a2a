package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/ovnd/ovnd/discovery/directory"
	"github.com/ovnd/ovnd/node/images"
	"github.com/ovnd/ovnd/node/overlay"
	"github.com/ovnd/ovnd/node/proxies"
	"github.com/ovnd/ovnd/sandbox"
)

// listenWarnDelay is the time after a task's start from which refused connections are
// logged. It applies to tasks without TUN.
const listenWarnDelay = 10 * time.Second

// taskUserPrefix and the first digits of a task's container ID are the user name
// by which the task's programs use the proxy.
const taskUserPrefix = "task-"

func taskUser(st *sandboxState) string { return taskUserPrefix + st.Spec.ID[:12] }

// prepareWithoutTUN gives a task without TUN its ports and its environment.
func (t *taskRunner) prepareWithoutTUN(st *sandboxState) error {
	task := &st.Task.Task
	if task.Command == images.Sidecar {
		return t.prepareSidecar(st)
	}
	targets, err := targetPorts(task)
	if err != nil {
		return err
	}
	at, err := t.proxies.TasksAt()
	if err != nil {
		return err
	}
	if err := t.assignPorts(st, targets); err != nil {
		return err
	}
	env := st.Task.Command.Env
	st.Task.Command.Env = envWithoutTUN(env, task.Command == images.Whoami, st.Task.Local, t.proxies.Env(at, taskUser(st)))
	return nil
}

// connectWithoutTUNLocked creates a network stack for each interface of a task
// without TUN, and announces its addresses. A sidecar may have devices instead.
func (s *sandboxes) connectWithoutTUNLocked(st *sandboxState, a sandbox.Attachment) error {
	if st.Task.Device {
		if err := s.connectDevicesLocked(st, a); err != nil {
			return err
		}
		s.startSidecarResolverLocked(st)
		return nil
	}
	if len(a.Devices) > 0 || a.Resolver != nil {
		return errors.New("a task without TUN has sent devices")
	}
	for _, in := range st.interfaces {
		h, err := s.member.StartHost(overlay.HostConfig{
			NetworkID: in.NetworkID, EndpointID: in.EndpointID, Name: st.Spec.Name,
			Addr: in.Addrs[0], MTU: in.MTU, Target: st.Task.localTarget, Refused: s.warnNotListening(st),
		})
		if err != nil {
			return fmt.Errorf("interface %s: %w", in.Name, err)
		}
		in.port = h
		if err := s.announceEndpointLocked(st, in); err != nil {
			return err
		}
	}
	return nil
}

// warnNotListening returns a callback for refused connections. It logs once that
// a task's program does not listen at the port that its environment names. The
// health check reports this for sidecars.
func (s *sandboxes) warnNotListening(st *sandboxState) func(port uint16) {
	var once sync.Once
	began := time.Now()
	return func(port uint16) {
		to, ok := st.Task.localTarget(directory.TCP, port)
		if !ok || time.Since(began) < listenWarnDelay || st.Task.Task.Command == images.Sidecar {
			return
		}
		once.Do(func() {
			s.log.Warn("a task without TUN does not listen at the port that its environment names", "task", st.Spec.Name, "port", port, "expected", to, "variable", fmt.Sprintf("PORT_%d", port))
		})
	}
}

// taskHosts returns the endpoints of the task without TUN that has
// this proxy user name, or nil.
func (s *sandboxes) taskHosts(user string) proxies.HostsFunc {
	id, ok := strings.CutPrefix(user, taskUserPrefix)
	if !ok || id == "" {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, st := range s.byID {
		if st.Spec.Bare && strings.HasPrefix(st.Spec.ID, id) && !st.ended() {
			return func(context.Context) ([]proxies.DialHost, error) { return s.dialHosts(st) }
		}
	}
	return nil
}

// dialHosts returns the endpoints from which a task without TUN connects.
func (s *sandboxes) dialHosts(st *sandboxState) ([]proxies.DialHost, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !st.connected() {
		return nil, overlay.ErrNotConnected
	}
	var list []proxies.DialHost
	for _, in := range st.attachments() {
		nw := &in.attachment.Network
		if h, ok := in.port.(*overlay.StackHost); ok && !nw.Ingress {
			list = append(list, proxies.DialHost{StackHost: h, NetworkID: nw.ID, Network: nw.Name, Internal: nw.Internal})
		}
	}
	return list, nil
}

// dialLocal connects to the machine's port that stands for port p of a task
// without TUN.
func (r *taskRecord) dialLocal(ctx context.Context, network string, p directory.Port) (net.Conn, error) {
	to, ok := r.localTarget(p.Protocol, p.Target)
	if !ok {
		return nil, fmt.Errorf("port %d of the task is closed", p.Target)
	}
	return new(net.Dialer).DialContext(ctx, network, to.String())
}
