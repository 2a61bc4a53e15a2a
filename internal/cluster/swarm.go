package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/host/netmon"
)

// Init starts a swarm with this node as its manager, and returns the node's ID. It
// returns an error if the node is in a swarm, unless the request has ForceNewCluster.
func (c *Cluster) Init(req swarm.InitRequest) (string, error) {
	c.control.Lock()
	defer c.control.Unlock()
	if err := checkInit(&req); err != nil {
		return "", err
	}
	if req.AutoLockManagers { // clients use either field
		req.Spec.EncryptionConfig.AutoLockManagers = true
	}
	if r, _ := c.current(); r != nil {
		if !req.ForceNewCluster {
			return "", errSwarmExists
		}
		return c.forceNewClusterLocked(r, &req)
	}
	sc, err := c.requestAddrsLocked(req.ListenAddr, req.AdvertiseAddr, req.DataPathAddr, "")
	if err != nil {
		return "", err
	}
	sc.DataPathPort = uint16(req.DataPathPort)
	sc.availability = req.Availability
	sc.addrPool, sc.subnetSize = req.DefaultAddrPool, req.SubnetSize

	ctx, cancel := c.startContext(joinTimeoutError(""))
	defer cancel()
	r, err := c.startLocked(ctx, sc)
	if err != nil {
		return "", err
	}
	if err := r.waitReady(ctx); err != nil {
		return "", errors.Join(err, c.abandonLocked(r))
	}
	if req.Spec.Dispatcher.HeartbeatPeriod == 0 {
		req.Spec.Dispatcher.HeartbeatPeriod = singleHeartbeat
	}
	return r.nodeID(), c.applySpec(ctx, req.Spec)
}

// forceNewClusterLocked restarts the swarm from this manager's state, with this node as the
// only manager. It checks the request before it stops anything. If the restart fails
// the node stays a member and keeps its state.
func (c *Cluster) forceNewClusterLocked(r *runner, req *swarm.InitRequest) (string, error) {
	if r.snapshot().control == nil && !c.wasManager() {
		return "", errWorker
	}
	sc, err := c.keptConfig(req)
	if err != nil {
		return "", err
	}
	c.EndTasks(context.Background())
	if err := r.stop(); err != nil {
		return "", err
	}
	ctx, cancel := c.startContext(joinTimeoutError(""))
	defer cancel()
	if r, err = c.startLocked(ctx, sc); err != nil {
		return "", err
	}
	if err := r.waitReady(ctx); err != nil {
		return "", err
	}
	return r.nodeID(), c.applySpec(ctx, req.Spec)
}

// keptConfig returns this node's configuration with the addresses of the request.
func (c *Cluster) keptConfig(req *swarm.InitRequest) (startConfig, error) {
	sc, err := c.state.load()
	if err != nil {
		return sc, err
	}
	var given startConfig
	if err := given.setAddrs(req.ListenAddr, req.AdvertiseAddr, req.DataPathAddr); err != nil {
		return sc, err
	}
	sc.Joining, sc.forceNewCluster = "", true
	return sc, sc.follow(&Config{ListenAddr: given.ListenAddr, AdvertiseAddr: given.AdvertiseAddr, AdvertiseName: given.AdvertiseName, DataPathAddr: given.DataPathAddr}, "")
}

// heartbeatPeriod is the time between heartbeats of a node in a swarm of several, ± 0.5 s. A
// node that misses three counts as down, and its tasks are replaced: after its death
// that takes two periods at least. With Docker's five seconds that would be nine
// seconds, but a node that returns within ten must still have its tasks.
const heartbeatPeriod = 6 * time.Second

// minHeartbeat is longer than the half second by which SwarmKit varies the time between two
// heartbeats.
const minHeartbeat = time.Second

// checkHeartbeat refuses a heartbeat with which working nodes would count as down.
func checkHeartbeat(spec *swarm.Spec) error {
	if period := spec.Dispatcher.HeartbeatPeriod; period != 0 && period < minHeartbeat {
		return invalid("--dispatcher-heartbeat %v: %v is the shortest", period, minHeartbeat)
	}
	return nil
}

func checkInit(req *swarm.InitRequest) error {
	if name := req.Spec.Name; name != "" && name != "default" {
		return invalid(`swarm spec must be named "default"`)
	}
	if err := cmp.Or(checkDataPathPort(req.DataPathPort), checkHeartbeat(&req.Spec)); err != nil {
		return err
	}
	return checkAddrPool(req.DefaultAddrPool, req.SubnetSize)
}

// wasManager reports whether the state directory has a raft log.
func (c *Cluster) wasManager() bool {
	return c.state.has("raft")
}

// requestAddrsLocked returns the addresses for a new swarm or a join. It prefers the
// addresses of the request, then those of this process's configuration. For a new swarm,
// and for a join between nodes of one machine, it then takes the addresses that the node
// had in its last swarm. Without a chosen listen address a manager listens only at its
// advertised address, as after `ovnd up`. If this machine does not have that address, as
// behind a NAT gateway, it listens on all addresses.
func (c *Cluster) requestAddrsLocked(listen, advertise, dataPath, joinAddr string) (startConfig, error) {
	sc := startConfig{joinAddr: joinAddr}
	c.overrideAddrs(&sc)
	nowhere := sc.AdvertiseName == "" && !sc.ListenAddr.Addr().IsValid() && !sc.AdvertiseAddr.Addr().IsValid() &&
		advertise == "" && (listen == "" || listen == dockerListenAddr)
	if nowhere && (joinAddr == "" || c.left.reachesLoopback(joinAddr)) && c.left.checkLocal() == nil {
		sc.ListenAddr, sc.AdvertiseAddr = c.left.ListenAddr, c.left.AdvertiseAddr
	}
	if err := sc.setAddrs(listen, advertise, dataPath); err != nil {
		return sc, err
	}
	chosen := sc.ListenAddr.Addr().IsValid()
	if nowhere {
		sc.Fixed = c.left.Fixed
	} else if advertise != "" {
		if sc.Fixed, sc.Interface = IsAddress(advertise), ""; !sc.Fixed {
			sc.Interface = interfaceOf(sc.AdvertiseAddr.Addr())
		}
	}
	if err := sc.completeAddrs(); err != nil {
		return sc, err
	}
	if listen == dockerListenAddr && !chosen && !netmon.IsLocal(sc.ListenAddr.Addr()) {
		sc.ListenAddr = netip.AddrPortFrom(anywhere(sc.ListenAddr.Addr()), sc.ListenAddr.Port())
	}
	return sc, nil
}

// reachesLoopback reports whether the node and the manager at host:port have loopback
// addresses of one family. The manager, or another node, may have the one that the kernel
// would choose.
func (s *startConfig) reachesLoopback(manager string) bool {
	own, to := s.AdvertiseAddr.Addr(), addrPort(manager).Addr()
	return own.IsLoopback() && to.IsLoopback() && own.Is4() == to.Is4()
}

// setAddrs parses the addresses in a request. It ignores Docker's default listen
// address, which the docker CLI sends when the user gave none.
func (s *startConfig) setAddrs(listen, advertise, dataPath string) error {
	if listen != "" && listen != dockerListenAddr {
		ap, err := ResolveAddr(listen, statedir.DefaultSwarmPort)
		if err != nil {
			return fmt.Errorf("listen address: %w", err)
		}
		s.ListenAddr = ap
	}
	if name, port, ok := SplitHostName(advertise); ok {
		s.AdvertiseName, s.AdvertiseAddr = name, netip.AddrPortFrom(netip.Addr{}, port)
	} else if advertise != "" {
		ap, err := ResolveAddr(advertise, 0)
		if err != nil {
			return fmt.Errorf("advertise address: %w", err)
		}
		if ap.Addr().IsUnspecified() {
			return invalid("advertise address must be a non-zero IP address or network interface (with optional port number)")
		}
		s.AdvertiseName, s.AdvertiseAddr = "", ap
	}
	if dataPath != "" {
		ap, err := ResolveAddr(dataPath, 0)
		if err != nil {
			return fmt.Errorf("data path address: %w", err)
		}
		if ap.Port() != 0 || ap.Addr().IsUnspecified() {
			return invalid("data path address must be a non-zero IP address or network interface (without a port number)")
		}
		s.DataPathAddr = ap.Addr()
	}
	return nil
}

// Join makes this node a member of an existing swarm. It returns an error if the node
// is in a swarm.
func (c *Cluster) Join(req swarm.JoinRequest) error {
	c.control.Lock()
	defer c.control.Unlock()
	if r, _ := c.current(); r != nil {
		return errSwarmExists
	}
	if len(req.RemoteAddrs) == 0 || req.RemoteAddrs[0] == "" {
		return invalid("at least 1 RemoteAddr is required to join")
	}
	if err := checkToken(req.JoinToken); err != nil {
		return err
	}
	sc, err := c.requestAddrsLocked(req.ListenAddr, req.AdvertiseAddr, req.DataPathAddr, statedir.ManagerAddr(req.RemoteAddrs[0]))
	if err != nil {
		return err
	}
	sc.joinToken = req.JoinToken
	sc.availability = req.Availability

	ctx, cancel := c.startContext(errJoinTimeout)
	defer cancel()
	r, err := c.startLocked(ctx, sc)
	if err != nil {
		return err
	}
	err = r.waitReady(ctx)
	switch {
	case errors.Is(err, errJoinTimeout):
		return err // the attempt continues in the background
	case err != nil:
		return errors.Join(err, c.abandonLocked(r))
	}
	return nil
}

// Leave makes this node leave its swarm: it stops the tasks, releases the addresses and
// deletes the state. A manager needs force. The node stays outside of any swarm until
// Init or Join, also after a restart.
func (c *Cluster) Leave(ctx context.Context, force bool) error { return c.leave(ctx, force, true) }

// Undo leaves a swarm that this node has joined or started in vain, if it is in one. Its
// next start tries again.
func (c *Cluster) Undo(ctx context.Context) error {
	if err := c.leave(ctx, true, false); !errors.Is(err, errNoSwarm) {
		return err
	}
	return nil
}

func (c *Cluster) leave(ctx context.Context, force, remember bool) error {
	c.control.Lock()
	defer c.control.Unlock()
	r, _ := c.current()
	if r == nil {
		return errNoSwarm
	}
	if !force {
		if err := c.mayLeave(ctx, r); err != nil {
			return err
		}
	}
	if remember && !c.isOnlyNode() { // the services of a last node end with it, as if they were removed
		c.DrainTasks(context.WithoutCancel(ctx))
	}
	departure := c.newDeparture(ctx, r)
	c.EndTasks(ctx)
	c.detachAll()
	if err := c.stopRunner(r); err != nil {
		return err
	}
	if departure != nil {
		if err := departure.report(ctx); err != nil {
			c.log.Info("could not report that this node has left: its addresses are released within a minute", "error", err)
		}
	}
	last := r.config()
	c.left = startConfig{ListenAddr: last.ListenAddr, AdvertiseAddr: last.AdvertiseAddr, Fixed: last.Fixed, Left: remember || c.left.Left}
	c.resetAttachments()
	c.mu.Lock()
	c.nodeState = NodeState{}
	c.mu.Unlock()
	c.waitHooks()
	err := c.clearStateLocked()
	c.hooks.Left()
	return err
}

// mayLeave returns Docker's error for a manager that leaves without force.
func (c *Cluster) mayLeave(ctx context.Context, r *runner) error {
	st := r.snapshot()
	runs := st.node != nil && st.node.Manager() != nil
	if !runs && !c.state.holdsCA() { // a locked manager has its swarm too
		return nil
	}
	msg := "You are attempting to leave the swarm on a node that is participating as a manager. "
	if st.control != nil {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		active, reachable, unreachable, err := managerCounts(ctx, st.control, r.nodeID())
		if err == nil && active && reachable-2 <= unreachable { // the remaining managers would lose the quorum
			if reachable == 1 && unreachable == 0 {
				return unavailable(msg + "Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message. ")
			}
			msg += fmt.Sprintf("Removing this node leaves %v managers out of %v. Without a Raft quorum your swarm will be inaccessible. ", reachable-1, reachable+unreachable)
		}
	} else {
		msg += "Doing so may lose the consensus of your cluster. "
	}
	return unavailable(msg + "The only way to restore a swarm that has lost consensus is to reinitialize it with `--force-new-cluster`. Use `--force` to suppress this message.")
}

const (
	defaultDataPathPort = 4789 // RFC 7348 §8
	defaultAddrPool     = "10.0.0.0/8"
	defaultSubnetSize   = 24
)

// networkPool returns the address pool for the swarm's subnets. With a nil pool
// SwarmKit uses the recorded one, or its default; an empty pool would replace the
// record.
func networkPool(sc *startConfig) (pool []string, subnetSize uint32) {
	for _, p := range sc.addrPool {
		pool = append(pool, p.String())
	}
	if sc.subnetSize == 0 {
		return pool, defaultSubnetSize
	}
	if pool == nil { // without a pool the size would not be recorded
		pool = []string{defaultAddrPool}
	}
	return pool, sc.subnetSize
}

func checkDataPathPort(port uint32) error {
	if port != 0 && (port < 1024 || port > 49151) {
		return invalid("Datapath port number is not in valid range (1024-49151) : %d", port)
	}
	return nil
}

func checkAddrPool(pool []netip.Prefix, size uint32) error {
	if size == 0 {
		size = defaultSubnetSize
	}
	if size > maxSubnetSize {
		return invalid("subnet size is out of range: %d", size)
	}
	for _, p := range pool {
		if !p.IsValid() || !p.Addr().Is4() {
			return invalid("default address pool %s: the swarm's allocator hands out IPv4 addresses only", p)
		}
		if size < uint32(p.Bits()) {
			return invalid("invalid CIDR: %q. Subnet size is too small for pool: %d", p, size)
		}
	}
	return nil
}
