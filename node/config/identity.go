package config

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// An identity has the node properties that placement constraints use. They survive
// restarts unless the user changes them.
type identity struct {
	Hostname string
	Labels   map[string]string
}

// hostnames returns the host names of this user's other nodes. The nodes of CI jobs count as the default one.
func (u userDirs) hostnames(own Paths) (names []string) {
	for _, f := range u.list() {
		if statedir.Shared(f.StateDir) == statedir.Shared(own.StateDir) {
			continue
		}
		for _, dir := range []string{f.StateDir, (Paths{StateDir: f.StateDir}).ephemeralDir()} {
			var other identity
			if err := jsonfile.Load(statedir.Identity.In(dir), &other); err == nil && other.Hostname != "" {
				names = append(names, other.Hostname)
			}
		}
	}
	return names
}

// freeName returns the machine's host name for its first node, and host-2, host-3 and
// so on for further nodes, so that "node ls" and constraints can distinguish them.
func freeName(host string, taken []string) string {
	name := host
	for i := 2; slices.Contains(taken, name); i++ {
		name = fmt.Sprintf("%s-%d", host, i)
	}
	return name
}

// loadIdentity sets the host name and labels of the last run if the configuration has
// none.
func (f *Folders) loadIdentity() error {
	file := statedir.Identity.In(f.RunDir)
	last, err := statedir.LoadOrSetAside[identity](file)
	if err != nil {
		f.cfg.Log.Warn("cannot load the host name and labels of the last run", "error", err)
	}
	if f.cfg.Hostname == "" {
		f.cfg.Hostname = last.Hostname
	}
	if f.cfg.Hostname == "" {
		host, err := os.Hostname()
		if err != nil {
			return errors.New("this machine has no host name: give one with --hostname")
		}
		f.cfg.Hostname = freeName(host, f.user.hostnames(f.Paths))
	}
	if f.cfg.Labels == nil {
		f.cfg.Labels = last.Labels
	}
	if err := os.MkdirAll(f.RunDir, 0o700); err != nil { // an ephemeral node's is new
		return err
	}
	return jsonfile.Save(file, identity{f.cfg.Hostname, f.cfg.Labels})
}
