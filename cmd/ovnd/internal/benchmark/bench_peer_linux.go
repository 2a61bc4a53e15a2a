package benchmark

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/docker/cli/cli/connhelper/ssh"
	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/bench"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// peerWindow is the default of --time with --peer: TCP needs longer to fill a real link.
const peerWindow = 2 * time.Second

// peerFlags are the options for a second machine.
type peerFlags struct {
	url, addr string
	port      uint16
}

func (f *peerFlags) addFlags(flags *pflag.FlagSet) {
	flags.StringVar(&f.url, "peer", "", "Measure the real link to this machine, ssh://[USER@]HOST[:PORT], which has the same version of ovnd")
	flags.StringVar(&f.addr, "peer-addr", "", "Address or name of the peer for the traffic (default: the one to which ssh connects)")
	flags.Uint16Var(&f.port, "peer-port", 5201, "First of the peer's ports: five for TCP, and nine for UDP")
}

// apply sets the peer of cfg, and the defaults that differ with one.
func (f *peerFlags) apply(ctx context.Context, flags *pflag.FlagSet, cfg *bench.PathConfig) error {
	switch {
	case f.url == "" && (flags.Changed("peer-addr") || flags.Changed("peer-port")):
		return errors.New("--peer-addr and --peer-port need --peer")
	case f.url == "":
		return nil
	case flags.Changed("link"):
		return errors.New("--peer measures the real link: leave out --link")
	case !strings.Contains(f.url, "://"):
		f.url = "ssh://" + f.url
	}
	spec, err := ssh.ParseURL(f.url)
	if err != nil {
		return fmt.Errorf("--peer: %w", err)
	}
	if _, err := exec.LookPath("ssh"); err != nil {
		return errors.New("--peer needs ssh: install the OpenSSH client")
	}
	host, family := cmp.Or(f.addr, realHost(ctx, spec)), "ip"
	if cfg.IPv6 {
		family = "ip6"
	}
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, family, host)
	if err != nil {
		return fmt.Errorf("--peer: %w: name the machine's address with --peer-addr", err)
	}
	cfg.Peer = &bench.Peer{Name: spec.Host, Addr: addrs[0].Unmap(), Port: f.port, Command: func(args ...string) (*exec.Cmd, error) {
		args, err := cli.SSHArgs(spec, args...)
		return exec.Command("ssh", args...), err
	}}
	cfg.IPv6 = cfg.Peer.Addr.Is6()
	if !flags.Changed("baseline") {
		cfg.Baselines = bench.DefaultPeerBaselines
	}
	if !flags.Changed("test") {
		cfg.Tests = bench.DefaultPeerTests
	}
	if !flags.Changed("time") {
		cfg.Window = peerWindow
	}
	// On the bare link an ordinary user may have no other.
	if name, err := os.ReadFile("/proc/sys/net/ipv4/tcp_congestion_control"); err == nil && !flags.Changed("congestion") {
		cfg.Congestion = strings.TrimSpace(string(name))
	}
	return nil
}

// realHost returns the host to which ssh connects. The URL may have an alias of its configuration.
func realHost(ctx context.Context, spec *ssh.Spec) string {
	config, _ := exec.CommandContext(ctx, "ssh", append([]string{"-G"}, spec.Args()...)...).Output() // the login reports errors
	for line := range strings.Lines(string(config)) {
		if host, ok := strings.CutPrefix(line, "hostname "); ok {
			return strings.TrimSpace(host)
		}
	}
	return spec.Host
}
