package node

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/images"
)

// CheckStart returns the error with which Run would fail once the node that runs in the same directories has ended, as
// far as that can be known. It does not disturb that node, and asks no other.
func (n *Node) CheckStart() error {
	dirs, err := config.CheckFolders(&n.cfg, n.paths)
	if err != nil {
		return err
	}
	if n.cfg.TUN != "" && n.cfg.TUN != config.TUNAuto { // with auto a node starts on any machine
		if _, err := n.checkTUN(sandbox.Check); err != nil {
			return err
		}
	}
	if err := cmp.Or(checkReadable(dirs.RunDir), images.CheckOpen(&n.cfg, dirs)); err != nil {
		return err
	}
	if guest.IsToken(n.cfg.JoinToken) || guest.HasState(statedir.Guest.In(dirs.RunDir)) {
		return nil
	}
	pid, _ := statedir.Paths(n.paths).Running()
	return cluster.CheckStart(cluster.Config{
		StateDir: dirs.ClusterDir(), Resources: n.cfg.Resources, Log: n.log,
		ListenAddr: n.cfg.ListenAddr, AdvertiseAddr: n.cfg.AdvertiseAddr,
		AdvertiseInterface: n.cfg.AdvertiseInterface, AdvertiseName: n.cfg.AdvertiseName,
		DataPathAddr: n.cfg.DataPathAddr, DataPathPort: n.cfg.DataPathPort,
		JoinAddr: n.cfg.JoinAddr, JoinToken: n.cfg.JoinToken,
		DefaultAddrPool: n.cfg.DefaultAddrPool, SubnetSize: n.cfg.SubnetSize,
	}, n.cfg.Ephemeral, pid, cmp.Or(n.cfg.Test.GossipPort, config.DefaultGossipPort))
}

// checkReadable opens the entries that a start may find missing or damaged, but has to be allowed to read.
func checkReadable(dir string) error {
	for _, entry := range []statedir.Entry{statedir.LocalNetworks, statedir.Stored} {
		f, err := os.Open(entry.In(dir))
		f.Close() // nil only returns an error
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("state directory: %w", err)
		}
	}
	return nil
}
