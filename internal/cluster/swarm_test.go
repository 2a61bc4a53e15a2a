package cluster

import (
	"net/netip"
	"testing"
)

// A manager listens on all interfaces only if the user has chosen that, or if it
// advertises an address that this machine does not have. The docker CLI sends
// 0.0.0.0:2377 by default, too.
func TestRequestAddrs(t *testing.T) {
	ap := netip.MustParseAddrPort
	loopback := Config{AdvertiseAddr: ap("127.0.0.2:0")}
	both := Config{ListenAddr: ap("127.0.0.3:99"), AdvertiseAddr: ap("127.0.0.2:0")}
	left := startConfig{ListenAddr: ap("127.0.0.7:2377"), AdvertiseAddr: ap("127.0.0.7:2377")}
	otherAddr := startConfig{ListenAddr: ap("[::1]:2377"), AdvertiseAddr: ap("[::1]:2377")}
	gone := startConfig{ListenAddr: ap("192.0.2.9:2377"), AdvertiseAddr: ap("192.0.2.9:2377")}
	for _, tt := range []struct {
		name                       string
		cfg                        Config
		left                       startConfig
		listen, advertise, manager string
		wantListen, wantAdvertise  string
	}{
		{name: "as started", cfg: loopback, listen: dockerListenAddr, wantListen: "127.0.0.2:2377", wantAdvertise: "127.0.0.2:2377"},
		{name: "join as started", cfg: loopback, listen: dockerListenAddr, manager: "127.0.0.1:2377", wantListen: "127.0.0.2:2377", wantAdvertise: "127.0.0.2:2377"},
		{name: "nothing sent", cfg: loopback, wantListen: "127.0.0.2:2377", wantAdvertise: "127.0.0.2:2377"},
		{name: "started with both", cfg: both, listen: dockerListenAddr, wantListen: "127.0.0.3:99", wantAdvertise: "127.0.0.2:99"},
		{name: "request advertises", listen: dockerListenAddr, advertise: "127.0.0.5", wantListen: "127.0.0.5:2377", wantAdvertise: "127.0.0.5:2377"},
		{name: "join advertises", cfg: loopback, listen: dockerListenAddr, advertise: "127.0.0.5", manager: "127.0.0.1:2377", wantListen: "127.0.0.5:2377", wantAdvertise: "127.0.0.5:2377"},
		{name: "all on purpose", cfg: loopback, listen: "0.0.0.0", wantListen: "0.0.0.0:2377", wantAdvertise: "127.0.0.2:2377"},
		{name: "behind NAT", listen: dockerListenAddr, advertise: "192.0.2.1", wantListen: "0.0.0.0:2377", wantAdvertise: "192.0.2.1:2377"},
		{name: "behind NAT with a port", listen: dockerListenAddr, advertise: "192.0.2.1:99", wantListen: "0.0.0.0:99", wantAdvertise: "192.0.2.1:99"},
		{name: "as the swarm that was left", left: left, listen: dockerListenAddr, wantListen: "127.0.0.7:2377", wantAdvertise: "127.0.0.7:2377"},
		{name: "join after leaving, on one machine", left: left, listen: dockerListenAddr, manager: "127.0.0.1:2377", wantListen: "127.0.0.7:2377", wantAdvertise: "127.0.0.7:2377"},
		{name: "join after leaving, at another address", left: otherAddr, listen: dockerListenAddr, manager: "127.0.0.1:2377", wantListen: "127.0.0.1:2377", wantAdvertise: "127.0.0.1:2377"},
		{name: "new address after leaving", left: left, listen: dockerListenAddr, advertise: "127.0.0.5", wantListen: "127.0.0.5:2377", wantAdvertise: "127.0.0.5:2377"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := compose(&localNode{cfg: tt.cfg})
			c.left = tt.left
			sc, err := c.requestAddrsLocked(tt.listen, tt.advertise, "", tt.manager)
			if err != nil || sc.ListenAddr.String() != tt.wantListen || sc.AdvertiseAddr.String() != tt.wantAdvertise {
				t.Errorf("listen %s, advertise %s, %v, want %s, %s", sc.ListenAddr, sc.AdvertiseAddr, err, tt.wantListen, tt.wantAdvertise)
			}
		})
	}
	c := compose(&localNode{})
	c.left = gone
	if sc, err := c.requestAddrsLocked(dockerListenAddr, "", "", ""); err != nil || sc.ListenAddr == gone.ListenAddr || sc.ListenAddr.Addr().IsUnspecified() {
		t.Errorf("after the machine lost the address: %+v, %v", sc, err)
	}
}

// A node outside of any swarm has nothing to undo, which is no error.
func TestUndoOutside(t *testing.T) {
	c := compose(&localNode{})
	if err := c.Undo(t.Context()); err != nil {
		t.Error(err)
	}
}
