package stacklink

import "gvisor.dev/gvisor/pkg/tcpip"

// AllowFragments makes a UDP endpoint send without DF. By default gVisor sets DF and the ID 0, also in
// the fragments that it makes, and then ignores "fragmentation needed".
func AllowFragments(ep tcpip.Endpoint) {
	_ = ep.SetSockOptInt(tcpip.MTUDiscoverOption, int(tcpip.PMTUDiscoveryDont)) // it fails only for unknown values
}
