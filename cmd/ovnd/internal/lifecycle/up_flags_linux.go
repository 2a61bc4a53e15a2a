package lifecycle

import (
	"cmp"
	"fmt"
	"net/netip"
	"path/filepath"
	"strconv"
	"time"

	"github.com/docker/cli/opts"
	"github.com/moby/moby/api/types/swarm"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/allowance"
	"github.com/ovnd/ovnd/node/config"
)

// upFlags are the flags of `up`.
type upFlags struct {
	startup.Flags
	node    startup.NodeFlags
	labels  opts.ListOpts
	restore restoreFlags
	private bool
	test    model.TestRun
}

func (f *upFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	f.Add(flags, "Join the swarm of the manager at HOST:PORT with this token, or as a guest with this invitation")
	f.restore.add(flags)
	f.node.Add(cmd, &f.labels)
	flags.StringVar(&f.test.ImageCache, startup.TestCacheFlag, "", `Image cache of a node of "ovnd test"`)
	flags.Uint16Var(&f.test.GossipPort, "test-gossip-port", 0, `Gossip port of a node of "ovnd test"`)
	flags.BoolVar(&f.test.PodNetwork, "test-pod-network", false, `Leave the command of "ovnd test" in the network of a pod`)
	flags.Func("test-egress", `The --egress of "ovnd test"`, func(list string) error {
		f.test.Egress = &list
		return nil
	})
	flags.BoolVar(&f.private, startup.PrivateFlag, false, `Listen on loopback alone, as the node that "ovnd compose" starts`)
	for _, name := range []string{startup.PrivateFlag, startup.TestCacheFlag, "test-gossip-port", "test-pod-network", "test-egress"} {
		flags.Lookup(name).Hidden = true
	}
}

// config checks the options, and returns them as a node's configuration.
func (f *upFlags) config(u *upCall) (cfg config.Config, err error) {
	cfg = config.Config{
		JoinToken:      u.Token,
		JoinAddr:       u.Manager,
		Ephemeral:      f.Ephemeral,
		Hostname:       f.Hostname,
		DataPathPort:   f.node.DataPathPort,
		Availability:   swarm.NodeAvailability(f.node.Availability),
		SubnetSize:     f.node.PoolMask,
		HostLoopback:   f.node.HostLoopback,
		NoIPv6:         f.node.NoIPv6,
		Seal:           f.node.Seal,
		NoRelay:        f.node.NoRelay,
		NoRemoteAccess: f.node.NoRemoteAccess,
		NoFlowLog:      f.node.NoFlowLog,
		NoPortMapping:  f.node.NoPortMapping,
		TUN:            f.node.TUN,
		SharedPIDs:     f.consentToSharedPIDs(u),
		Images:         f.node.Images,
		ProxyNetworks:  f.ProxyNetworks,
		Resources:      f.node.Resources,
		Services:       u.Services,
		Sidecar:        u.Sidecar,
		Test:           f.test,
		Log:            u.Log,
	}
	if _, err = directory.ParseSealMode(f.node.Seal); err != nil {
		return cfg, fmt.Errorf("--seal %w", err)
	}
	if cfg.FlowRetention, err = parseRetention(f.node.FlowRetention); err != nil {
		return cfg, err
	}
	if cfg.Workers, err = strconv.Atoi(cmp.Or(f.node.Workers, "0")); err != nil || cfg.Workers < 0 || cfg.Workers > 16 {
		return cfg, fmt.Errorf("--workers %s: want 1 to 16, or 0 to let the node choose", f.node.Workers)
	}
	if cfg.ProxyAddr, err = f.ProxyAddr(); err != nil {
		return cfg, err
	}
	if labels := f.labels.GetSlice(); len(labels) > 0 {
		cfg.Labels = opts.ConvertKVStringsToMap(labels)
	}
	if cfg.StateDir, err = chosenStateDir(u.CLI); err != nil {
		return cfg, err
	}
	if f.node.ImageDir != "" {
		if cfg.ImageDir, err = filepath.Abs(f.node.ImageDir); err != nil {
			return cfg, fmt.Errorf("--image-dir: %w", err)
		}
	}
	if cfg.DefaultAddrPool, err = parsePools(f.node.Pools); err != nil {
		return cfg, err
	}
	if cfg.Registries, err = image.ParseRegistries(f.node.Mirrors, f.node.Insecure); err != nil {
		return cfg, err
	}
	for _, s := range f.node.Publish {
		addr, err := netip.ParseAddr(s)
		if err != nil {
			return cfg, fmt.Errorf("--publish-addr: %q is not an IP address", s)
		}
		cfg.PublishAddrs = append(cfg.PublishAddrs, addr)
	}
	resolved := *f // the options are remembered as the user has given them
	wasInterface := resolved.replaceInterfaces(u.Paths)
	err = resolved.addresses(&cfg)
	cfg.AdvertiseInterface = cfg.AdvertiseInterface || wasInterface
	return cfg, err
}

// guestConfig returns the part of a node's configuration that applies to a guest.
func guestConfig(cfg *config.Config) config.Config {
	return config.Config{
		StateDir: cfg.StateDir, ImageDir: cfg.ImageDir, Ephemeral: cfg.Ephemeral, Hostname: cfg.Hostname,
		JoinAddr: cfg.JoinAddr, JoinToken: cfg.JoinToken, PublishAddrs: cfg.PublishAddrs, Services: cfg.Services, Sidecar: cfg.Sidecar,
		DNSAddr: cfg.DNSAddr, MetricsAddr: cfg.MetricsAddr, HostLoopback: cfg.HostLoopback, NoIPv6: cfg.NoIPv6, SharedPIDs: cfg.SharedPIDs,
		ProxyAddr: cfg.ProxyAddr, ProxyNetworks: cfg.ProxyNetworks, TUN: cfg.TUN, Registries: cfg.Registries, Workers: cfg.Workers, Log: cfg.Log,
	}
}

// consentToSharedPIDs returns the meaning of --shared-pids. A node needs no flag for the containers that its own user
// starts with `ovnd test` or `ovnd compose`. The tasks of a lasting swarm come from other people.
func (f *upFlags) consentToSharedPIDs(u *upCall) allowance.Consent {
	isDefault := !u.Flags.Changed("shared-pids")
	switch {
	case f.node.SharedPIDs, isDefault && f.test.Active():
		return allowance.ForAll
	case isDefault && f.private:
		return allowance.ForOwn
	}
	return allowance.ForNone
}

// parseRetention returns 0 for an empty text.
func parseRetention(text string) (time.Duration, error) {
	d, ok := cli.ParseDuration(text)
	tooShort := text != "" && d < time.Hour
	if !ok || tooShort {
		return 0, fmt.Errorf("--flow-retention: %q: want an hour or more, such as 12h or 90d; --no-flow-log switches the log off", text)
	}
	return d, nil
}

func (f *upFlags) addresses(cfg *config.Config) (err error) {
	if name, port, ok := cluster.SplitHostName(f.node.Advertise); ok {
		cfg.AdvertiseName, cfg.AdvertiseAddr = name, netip.AddrPortFrom(netip.Addr{}, port)
	} else if f.node.Advertise != "" {
		if cfg.AdvertiseAddr, err = parseNodeAddr("--advertise-addr", f.node.Advertise); err != nil {
			return err
		}
		cfg.AdvertiseInterface = !cluster.IsAddress(f.node.Advertise)
	}
	if f.node.Listen != "" {
		if cfg.ListenAddr, err = parseNodeAddr("--listen-addr", f.node.Listen); err != nil {
			return err
		}
	}
	if f.node.DataPath != "" {
		addr, err := parseNodeAddr("--data-path-addr", f.node.DataPath)
		if err != nil {
			return err
		}
		if addr.Port() != 0 {
			return fmt.Errorf("--data-path-addr: %q has a port: --data-path-port sets it", f.node.DataPath)
		}
		cfg.DataPathAddr = addr.Addr()
	}
	if cfg.MetricsAddr, err = metricsAddr(f.node.Metrics); err != nil {
		return err
	}
	if f.DNS != "" {
		addr, err := parseNodeAddr("--dns", f.DNS)
		if err != nil {
			return err
		}
		cfg.DNSAddr = startup.WithDNSPort(addr)
	}
	return nil
}
