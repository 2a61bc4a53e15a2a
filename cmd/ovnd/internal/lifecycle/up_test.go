//go:build linux

package lifecycle

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/docker/cli/opts"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/node/config"
)

func TestUpConfig(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	t.Setenv("XDG_STATE_HOME", shortDir(t))
	tests := []struct {
		name string
		args []string
		want config.Config
	}{
		{"nothing", nil, config.Config{Availability: swarm.NodeAvailabilityActive, SubnetSize: 24, TUN: config.TUNAuto, Images: config.ImagesFirst}},
		{"everything", []string{
			"--join", "SWMTKN-1-w", "--hostname", "h", "--advertise-addr", "127.0.0.3", "--listen-addr", "127.0.0.4:2378",
			"--data-path-addr", "127.0.0.5", "--data-path-port", "5000", "--ephemeral", "--label", "a=b", "--availability", "drain",
			"--default-addr-pool", "10.20.0.0/16", "--default-addr-pool-mask-length", "26", "--dns", "127.0.0.6", "--host-loopback",
			"--tun", "require", "--publish-addr", "127.0.0.7,::1", "--image-dir", "/var/tmp/images",
			"--images", "programs-first", "--registry-mirror", "https://mirror.test/hub/", "--insecure-registry", "registry.test:5000",
		}, config.Config{
			JoinToken: "SWMTKN-1-w", JoinAddr: "127.0.0.2:2377", Hostname: "h",
			AdvertiseAddr: netip.MustParseAddrPort("127.0.0.3:0"), ListenAddr: netip.MustParseAddrPort("127.0.0.4:2378"),
			DataPathAddr: netip.MustParseAddr("127.0.0.5"), DataPathPort: 5000, Ephemeral: true, Labels: map[string]string{"a": "b"},
			Availability: swarm.NodeAvailabilityDrain, DefaultAddrPool: []netip.Prefix{netip.MustParsePrefix("10.20.0.0/16")}, SubnetSize: 26,
			StateDir: "/tmp/s", ImageDir: "/var/tmp/images", DNSAddr: netip.MustParseAddrPort("127.0.0.6:5353"), HostLoopback: true, TUN: config.TUNRequire,
			PublishAddrs: []netip.Addr{netip.MustParseAddr("127.0.0.7"), netip.IPv6Loopback()}, Images: config.ProgramsFirst,
			Registries: image.Registries{Mirrors: []string{"mirror.test/hub"}, Insecure: []string{"registry.test:5000"}},
		}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c := &cli.CLI{LogLevel: "info", StateDir: tt.want.StateDir}
			f := upFlags{labels: opts.NewListOpts(opts.ValidateLabel)}
			cmd := NewUpCommand(c)
			cmd.ResetFlags()
			f.add(cmd)
			if err := cmd.ParseFlags(tt.args); err != nil {
				t.Fatal(err)
			}
			var hosts []string
			if tt.want.JoinAddr != "" {
				hosts = []string{tt.want.JoinAddr}
			}
			u, err := f.NewCall(c, cmd, hosts)
			if err != nil {
				t.Fatal(err)
			}
			got, err := f.config(&upCall{u})
			if err != nil || got.Log == nil {
				t.Fatal(err, got.Log)
			}
			got.Log, got.Sidecar = nil, sidecar.Options{} // see TestSidecarFlags
			if !reflect.DeepEqual(got, tt.want) {
				t.Errorf("%+v\nwant\n%+v", got, tt.want)
			}
		})
	}
}

func TestUpWantsTokenAndManager(t *testing.T) {
	ovndCommand(t, "up", "192.0.2.1:2377").want(t, "", "the manager at 192.0.2.1:2377 wants a join token: give it with --join, --join-token-file or OVND_JOIN_TOKEN (\"ovnd swarm join-token worker\" prints one there)\n", 1)
	t.Setenv(tokenarg.Env, "SWMTKN-1-e")
	ovndCommand(t, "up").want(t, "", errNoManager.Error()+"\n", 1)

	// The quickstart's second node needed it. The first one is in a swarm.
	dir := shortDir(t)
	cert := filepath.Join(dir, "swarm/certificates/swarm-node.crt")
	if err := errors.Join(os.MkdirAll(filepath.Dir(cert), 0o700), os.WriteFile(cert, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	f := upFlags{}
	if err := f.args(&cli.CLI{StateDir: dir}, nil, nil); err != nil || os.Getenv(tokenarg.Env) != "" {
		t.Errorf("a node with a swarm: %v, token %q", err, os.Getenv(tokenarg.Env))
	}
}
