package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"time"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

// CheckStart returns the error with which a node would fail to start once the process pid, which runs in its state
// directory, has ended. It changes nothing, and asks no manager. With anew the node is going to discard its state.
func CheckStart(cfg Config, anew bool, pid int, gossipPort uint16) error {
	if err := cfg.check(); err != nil {
		return err
	}
	c := compose(&localNode{cfg: cfg, log: cfg.Log, state: &stateDir{path: cfg.StateDir}})
	c.control.Lock()
	defer c.control.Unlock()
	if c.staysOutsideLocked() {
		return nil
	}
	restored := !anew && statedir.HasSwarmState(cfg.StateDir)
	if restored {
		if err := c.state.checkInUse(); err != nil {
			return err
		}
	}
	sc, err := c.planStart(restored)
	if err != nil || !restored || sc.offline || c.state.isWorker() { // a node that may roam needs none of the ports
		return err
	}
	return sc.checkPorts(pid, gossipPort)
}

// checkInUse is CheckState for the directory of a running node.
func (d *stateDir) checkInUse() error {
	for _, name := range []string{lockFile, statedir.TasksFile} {
		f, err := os.OpenFile(d.file(name), os.O_RDWR, 0)
		f.Close() // nil only returns an error
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("state directory %s cannot be written: %w", d.path, err)
		}
	}
	// The node may be in the middle of a write: to its raft log, or between its new certificate and that one's key.
	const attempts, pause = 4, 200 * time.Millisecond
	err := CheckState(d.path)
	for i := 1; i < attempts && err != nil; i++ {
		time.Sleep(pause)
		err = CheckState(d.path)
	}
	return err
}

// checkPorts returns an error if a manager could not open its ports after the end of the process pid.
func (s *startConfig) checkPorts(pid int, gossipPort uint16) error {
	gossip := netip.AddrPortFrom(BindAddr(s.AdvertiseAddr.Addr()), gossipPort)
	if listen := s.ListenAddr.Addr(); !listen.IsUnspecified() {
		gossip = netip.AddrPortFrom(listen, gossipPort)
	}
	for _, port := range []struct {
		name, protocol string
		at             netip.AddrPort
	}{
		{"the swarm port", "tcp", s.ListenAddr},
		{"gossip", "tcp", gossip},
		{"gossip", "udp", gossip},
		{"the data path", "udp", netip.AddrPortFrom(BindAddr(s.DataPathAddr), s.DataPathPort)},
	} {
		if err := listeners.CheckAfter(pid, port.protocol, port.at.String()); err != nil {
			return fmt.Errorf("%s: %w", port.name, err)
		}
	}
	return nil
}
