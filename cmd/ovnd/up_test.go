//go:build linux

package main

import (
	"net"
	"net/http"
	"net/netip"
	"os"
	"reflect"
	"testing"
	"time"

	"github.com/docker/cli/opts"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/image"
	"github.com/ovnd/ovnd/node"
)

func TestUpConfig(t *testing.T) {
	tests := []struct {
		name string
		args []string
		want node.Config
	}{
		{"nothing", nil, node.Config{Availability: swarm.NodeAvailabilityActive, SubnetSize: 24, TUN: node.TUNAuto, Images: node.ImagesFirst}},
		{"everything", []string{
			"--join", "SWMTKN-1-w", "--hostname", "h", "--advertise-addr", "127.0.0.3", "--listen-addr", "127.0.0.4:2378",
			"--data-path-addr", "127.0.0.5", "--data-path-port", "5000", "--ephemeral", "--label", "a=b", "--availability", "drain",
			"--default-addr-pool", "10.20.0.0/16", "--default-addr-pool-mask-length", "26", "--dns", "127.0.0.6", "--host-loopback",
			"--tun", "require", "--publish-addr", "127.0.0.7,::1", "--image-dir", "/var/tmp/images",
			"--images", "programs-first", "--registry-mirror", "https://mirror.test/hub/", "--insecure-registry", "registry.test:5000",
		}, node.Config{
			JoinToken: "SWMTKN-1-w", JoinAddr: "127.0.0.2:2377", Hostname: "h",
			AdvertiseAddr: netip.MustParseAddrPort("127.0.0.3:0"), ListenAddr: netip.MustParseAddrPort("127.0.0.4:2378"),
			DataPathAddr: netip.MustParseAddr("127.0.0.5"), DataPathPort: 5000, Ephemeral: true, Labels: map[string]string{"a": "b"},
			Availability: swarm.NodeAvailabilityDrain, DefaultAddrPool: []netip.Prefix{netip.MustParsePrefix("10.20.0.0/16")}, SubnetSize: 26,
			StateDir: "/tmp/s", ImageDir: "/var/tmp/images", DNSAddr: netip.MustParseAddrPort("127.0.0.6:5353"), HostLoopback: true, TUN: node.TUNRequire,
			PublishAddrs: []netip.Addr{netip.MustParseAddr("127.0.0.7"), netip.IPv6Loopback()}, Images: node.ProgramsFirst,
			Registries: image.Registries{Mirrors: []string{"mirror.test/hub"}, Insecure: []string{"registry.test:5000"}},
		}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c := &cli{logLevel: "info", stateDir: tt.want.StateDir}
			f := upFlags{labels: opts.NewListOpts(opts.ValidateLabel)}
			cmd := newUpCommand(c)
			cmd.ResetFlags()
			f.add(cmd)
			if err := cmd.ParseFlags(tt.args); err != nil {
				t.Fatal(err)
			}
			var hosts []string
			if tt.want.JoinAddr != "" {
				hosts = []string{tt.want.JoinAddr}
			}
			got, err := f.config(c, hosts)
			if err != nil || got.Log == nil {
				t.Fatal(err, got.Log)
			}
			got.Log = nil
			if !reflect.DeepEqual(got, tt.want) {
				t.Errorf("%+v\nwant\n%+v", got, tt.want)
			}
		})
	}
}

func TestUpWhenUp(t *testing.T) {
	dir := shortDir(t)
	if err := os.Mkdir(dir+"/run", 0o700); err != nil {
		t.Fatal(err)
	}
	n := newFakeNodeAt(t, dir+"/run/ovnd.sock")
	n.on("GET /ovnd/status", 0, `{"NodeID":"ah2lt4rfnp5tua63rsdks07g2","Hostname":"h","Role":"worker"}`)
	ovndCommand(t, "--state-dir", dir, "up").want(t, "ovnd is already up: node ah2lt4rfnp5tua63rsdks07g2 (h), a worker.\n", "", 0)
	ovndCommand(t, "--state-dir", dir, "up", "--dns", "127.0.0.1", "--host-loopback").want(t, "ovnd is already up: node ah2lt4rfnp5tua63rsdks07g2 (h), a worker.\n",
		"Ignored: --dns --host-loopback. A node reads its options when it starts: run \"ovnd --state-dir "+dir+" down\", then this command again.\n", 0)
	ovndCommand(t, "--state-dir", dir, "up", "--join", "SWMTKN-1-w", "127.0.0.2:2377").want(t,
		"ovnd is already up: node ah2lt4rfnp5tua63rsdks07g2 (h), a worker.\n",
		"ovnd has not joined the swarm of 127.0.0.2:2377. To make it:\n\n"+
			"    ovnd --state-dir "+dir+" swarm leave\n"+
			"    ovnd --state-dir "+dir+" swarm join --token TOKEN 127.0.0.2:2377\n", 1)
	n.on("GET /ovnd/status", 0, `{"NodeID":"ah2lt4rfnp5tua63rsdks07g2","Hostname":"h","State":"pending"}`)
	ovndCommand(t, "--state-dir", dir, "up").want(t, "ovnd is already up: node ah2lt4rfnp5tua63rsdks07g2 (h), pending.\n", "", 0)
	n.on("GET /ovnd/status", 0, `{"Hostname":"h"}`)
	ovndCommand(t, "--state-dir", dir, "up").want(t, "ovnd is already up: node h, in no swarm.\nTo start one: ovnd --state-dir "+dir+" swarm init\n", "", 0)
	// A running node with problems is not started a second time.
	n.on("GET /ovnd/status", http.StatusInternalServerError, message("trouble"))
	ovndCommand(t, "--state-dir", dir, "up").want(t, "", "Error response from daemon: trouble\n", 1)
}

// A writerFunc is an io.Writer.
type writerFunc func(p []byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// A node that has to wait for its manager soon says which one, and why.
func TestWaitingForManager(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	absent := l.Addr().String()
	_ = l.Close()
	printed := make(chan string, 1)
	c := &cli{err: writerFunc(func(p []byte) (int, error) {
		printed <- string(p)
		return len(p), nil
	})}
	if err := c.whileJoining(t.Context(), absent, func() error { return nil }); err != nil || len(printed) > 0 {
		t.Errorf("%v, and a quick join prints %d messages", err, len(printed))
	}
	_ = c.whileJoining(t.Context(), absent, func() error {
		select {
		case got := <-printed:
			if want := "Waiting for the manager at " + absent + ", which does not answer yet (connect: connection refused)\n"; got != want {
				t.Errorf("%q, want %q", got, want)
			}
		case <-time.After(time.Minute):
			t.Error("nothing is printed")
		}
		return nil
	})
}
