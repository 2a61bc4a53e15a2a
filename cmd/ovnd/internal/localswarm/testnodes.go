//go:build linux

package localswarm

import (
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
)

// RandomNodes returns node1, node2 and so on, which do not run yet, and their ports. Addresses and ports are random:
// parallel swarms need no agreement then, and a node of the machine may have the default ports on all addresses.
func (s *Swarm) RandomNodes(count int) (nodes []*Node, ports Ports, err error) {
	const attempts, firstPort, portCount = 5, 10000, 9000 // below the ports of clients and of tasks without TUN
	var addrs []netip.Addr
	for range attempts {
		port := firstPort + rand.N[uint16](portCount)
		ports = Ports{Swarm: port, Gossip: port + 1, DataPath: port + 2}
		if addrs, err = ports.Addrs(RandomLoopback(), count); err == nil {
			break
		}
	}
	for i, addr := range addrs {
		nodes = append(nodes, s.Node("node"+strconv.Itoa(i+1), netip.AddrPortFrom(addr, ports.Swarm)))
	}
	return nodes, ports, err
}

// RandomLoopback returns a loopback address that other nodes are unlikely to choose.
func RandomLoopback() netip.Addr {
	return netip.AddrFrom4([4]byte{127, 1 + rand.N[byte](250), rand.N[byte](250), 1 + rand.N[byte](200)})
}

// NodeArgs returns the arguments of `up` for each of RandomNodes. imageCache is the directory of their images.
func (p Ports) NodeArgs(imageCache string) []string {
	return []string{"--test-cache", imageCache, "--test-gossip-port", strconv.Itoa(int(p.Gossip)), "--no-port-mapping"}
}

// ManagerArgs returns the further arguments for the first of RandomNodes.
func (p Ports) ManagerArgs() []string {
	return []string{"--data-path-port", strconv.Itoa(int(p.DataPath)), "--publish-addr", "127.0.0.1"}
}

// CacheDirs returns the directory for the image cache of `ovnd test`, and the one to use if that is not usable. The
// first is empty for a user without a cache directory.
func CacheDirs() (own, temporary string) {
	if parent, err := os.UserCacheDir(); err == nil && filepath.IsAbs(parent) {
		own = filepath.Join(parent, "ovnd", "test")
	}
	temporary, _ = filepath.Abs(filepath.Join(os.TempDir(), "ovnd-cache-"+strconv.Itoa(os.Geteuid()))) // its use reports an error
	return own, temporary
}
