package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/diagnose/doctor"
	"github.com/ovnd/ovnd/internal/disk/reserve"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/proc/allowance"
	"github.com/ovnd/ovnd/node/config"
)

// trialTimeout limits the start and the stop of doctor's node. Each takes less than a second on an idle machine.
const trialTimeout = time.Minute

// trialOptions are the options that can stop a node, and that reach no other machine by default. A node of
// `ovnd test` would not read them from the environment or the file.
var trialOptions = []string{"dns", "metrics", "probes", "proxy"}

// A trial has doctor's checks that really start a node and mount an overlay. The other checks find only the known
// causes of a failed start.
type trial struct {
	paths   statedir.Paths
	options config.Config  // as `ovnd up` would read them
	flags   *pflag.FlagSet // of those options
	invalid error          // why `ovnd up` would refuse its options
}

// newTrial reads the options of `up` from the environment, the file and the last start.
func newTrial(c *cli.CLI) (*trial, error) {
	paths, err := c.Paths()
	if err != nil {
		return nil, err
	}
	f, cmd := newUp(c)
	cmd.Flags().String("log-level", "info", "") // global flags are options too
	t := &trial{paths: paths, flags: cmd.Flags()}
	call, err := f.NewCall(c, cmd, nil)
	if err == nil {
		t.options, err = f.config(&upCall{call})
		err = call.Sources.Explain(err)
	}
	t.invalid = err
	return t, nil
}

// address returns the address that the options tell the node to bind, or the zero value. Its port may be 0.
func (t *trial) address() netip.AddrPort {
	if listen := t.options.ListenAddr; listen.Addr().IsValid() && !listen.Addr().IsUnspecified() {
		return listen
	}
	return netip.AddrPort{} // an advertised address may be that of a router
}

// run returns the findings. It starts a node unless one runs, or report has a failure already.
func (t *trial) run(ctx context.Context, cfg doctor.Config, report diagnose.DoctorReport) (found []diagnose.Finding) {
	runsContainers := func(f diagnose.Finding) bool {
		return f.Check == "containers" && (f.Level == diagnose.OK || strings.HasSuffix(f.Found, allowance.SharedPIDs))
	}
	if slices.ContainsFunc(report.Findings, runsContainers) {
		found = t.overlays()
	}
	found = append(found, t.files()...)
	result := diagnose.Finding{Check: "start", Level: diagnose.OK, Found: "a temporary node with this user's options has started on loopback"}
	switch _, running := t.paths.Running(); {
	case t.invalid != nil:
		result.Level, result.Found, result.Remedy = diagnose.Fail, `"ovnd up" refuses its options: `+t.invalid.Error(), "correct that option"
	case running || !report.OK || !diagnose.NewDoctorReport(found).OK:
		return found
	default:
		err := cmp.Or(checkPrivate(t.paths), t.startNode(ctx, cfg.Mode))
		if errors.Is(err, errNotTried) {
			result.Level, result.Found, result.Remedy = diagnose.Warn, err.Error(), "set TMPDIR to a writable directory"
		} else if err != nil {
			result.Level, result.Found = diagnose.Fail, "no node starts: "+strings.ReplaceAll(err.Error(), "\n", "; ")
		}
	}
	return append(found, result)
}

// files returns the findings about the files of the real node, which the temporary one does not read.
func (t *trial) files() (found []diagnose.Finding) {
	dir := t.paths.StateDir
	errs := []error{reserve.NewWatch(statedir.NearestDir(dir)).Check()} // it writes, so it finds a used-up quota too
	if _, running := t.paths.Running(); !running {                      // a running node has warnings for the rest
		errs = append(errs, startup.CheckFiles(t.paths), cluster.CheckState(t.paths.SwarmDir()))
		for _, d := range statedir.FindDamage(dir) {
			found = append(found, diagnose.Finding{Check: "files", Level: diagnose.Warn, Found: d.Cause, Remedy: d.Remedy})
		}
	}
	return append(found, startup.FileFindings(errs...)...)
}

// checkPrivate returns the error of a node's start for those of its directories that exist.
func checkPrivate(paths statedir.Paths) (err error) {
	for _, dir := range []string{paths.StateDir, paths.RuntimeDir} {
		if entries, _ := os.ReadDir(dir); len(entries) > 0 { // PrivateDir would change an empty one
			err = cmp.Or(err, localsock.PrivateDir(dir))
		}
	}
	return err
}

// errNotTried says nothing about the real node, which needs no directory for temporary files.
var errNotTried = errors.New("a temporary node could not be started")

// newSwarm makes the directory of a temporary node, if possible on the file system of the real one. A container may
// have no /tmp, or a read-only one.
func (t *trial) newSwarm() (swarm *localswarm.Swarm, err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	parents := []string{"/dev/shm", ""} // "" is the directory for temporary files
	hasSockets := filepath.Dir(t.paths.RuntimeDir) == t.paths.StateDir
	if near := statedir.NearestDir(t.paths.StateDir); hasSockets && localswarm.FitsSockets(near) {
		parents = append(parents, near)
	}
	for _, parent := range slices.Backward(parents) {
		if swarm, err = localswarm.New(localswarm.Config{Self: self, Prefix: "ovnd-doctor-", Parent: parent}); err == nil {
			break
		}
	}
	return swarm, err
}

// startNode starts and stops a node as `ovnd test` does.
func (t *trial) startNode(ctx context.Context, mode doctor.Mode) (err error) {
	ctx, cancel := context.WithTimeout(ctx, trialTimeout)
	defer cancel()
	swarm, err := t.newSwarm()
	if err != nil {
		return fmt.Errorf("%w: %w", errNotTried, err)
	}
	defer func() { err = errors.Join(err, swarm.Close()) }()
	nodes, ports, err := swarm.RandomNodes(1)
	if err != nil {
		return err
	}
	args := append(ports.ManagerArgs(), ports.NodeArgs(filepath.Join(swarm.Dir, "images"))...)
	if mode != doctor.Auto {
		args = append(args, "--tun", string(mode))
	}
	for _, name := range trialOptions {
		if value := t.flags.Lookup(name).Value.String(); value != "" {
			args = append(args, "--"+name+"="+value)
		}
	}
	// With a home of its own the node does not enter the user's list of nodes.
	_, configHome := startup.ConfigDirs()
	nodes[0].Env = append(nodes[0].Env, "HOME="+swarm.Dir, "XDG_CONFIG_HOME="+configHome)
	if err := nodes[0].Start(ctx, "", args...); err != nil {
		return err
	}
	return nodes[0].Stop(trialTimeout)
}

// overlays mounts an overlay where the node keeps its images, and where `ovnd test` does.
func (t *trial) overlays() (found []diagnose.Finding) {
	cache, fallback := localswarm.CacheDirs()
	for _, place := range []struct{ check, dir, remedy string }{
		{"images", cmp.Or(t.options.ImageDir, t.paths.StateDir), "ovnd up --image-dir DIR"},
		{"images of tests", cmp.Or(cache, fallback), `set XDG_CACHE_HOME=DIR for "ovnd test"`},
	} {
		f := diagnose.Finding{Check: place.check, Level: diagnose.OK, Found: "overlay mounts work in " + place.dir}
		switch kind, err := tryOverlay(statedir.NearestDir(place.dir)); {
		case kind == image.Copied:
			f.Level, f.Remedy = diagnose.Warn, "with Linux 5.11 or later, choose a directory on a local disk or a volume: "+place.remedy
			f.Found = fmt.Sprintf("no overlay mounts in %s (%v): each container and each step of a build copies its image", place.dir, err)
		case err != nil:
			continue // other checks report a state directory that is not writable, and tests then use another
		}
		found = append(found, f)
	}
	return found
}

// tryOverlay returns how a store of images in parent would unpack them.
func tryOverlay(parent string) (image.Kind, error) {
	dir, err := os.MkdirTemp(parent, "ovnd-doctor-")
	if err != nil {
		return image.OneUser, err
	}
	defer image.RemoveTree(dir) //nolint:errcheck // it has only empty directories
	store, err := image.Open(dir, image.Registries{})
	if err != nil {
		return image.OneUser, err
	}
	return store.Kind()
}
