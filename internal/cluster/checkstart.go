package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"time"

	"github.com/moby/swarmkit/v2/api/genericresource"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

// CheckStart returns the error with which a node would fail to start once the process pid, which runs in its state
// directory, has ended. It changes nothing, and asks no manager. With anew the node is going to discard its state.
func CheckStart(cfg Config, anew bool, pid int, gossipPort uint16) error {
	if _, err := genericresource.Parse(cfg.Resources); err != nil {
		return fmt.Errorf("--node-generic-resource: %w", err)
	}
	if err := cmp.Or(checkDataPathPort(uint32(cfg.DataPathPort)), checkAddrPool(cfg.DefaultAddrPool, cfg.SubnetSize)); err != nil {
		return err
	}
	c := compose(&localNode{cfg: cfg, log: cfg.Log, state: &stateDir{path: cfg.StateDir}})
	if anew || !statedir.HasSwarmState(cfg.StateDir) {
		return c.checkFirstStart()
	}
	if err := c.state.checkInUse(); err != nil {
		return err
	}
	sc, err := c.state.load()
	if err != nil {
		return err
	}
	c.takeJoinOption(&sc)
	if err := cmp.Or(sc.resume(&c.cfg, c.towards(sc)), sc.completeAddrs()); err != nil {
		return err
	}
	if sc.offline || c.state.isWorker() { // it may roam, and then needs none of the ports
		return nil
	}
	return sc.checkPorts(pid, gossipPort)
}

// checkFirstStart is CheckStart for a node that is in no swarm.
func (c *Cluster) checkFirstStart() error {
	c.control.Lock()
	defer c.control.Unlock()
	if c.staysOutsideLocked() {
		return nil
	}
	var sc startConfig
	if c.cfg.JoinAddr != "" {
		sc.joinAddr = statedir.ManagerAddr(c.cfg.JoinAddr)
		if err := checkToken(c.cfg.JoinToken); err != nil {
			return err
		}
	} else if last, err := c.state.load(); err == nil && last.Expelled {
		return errRemoved
	}
	c.overrideAddrs(&sc)
	return sc.completeAddrs()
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
