package build

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/image/buildcache"
	"github.com/ovnd/ovnd/internal/image/layers"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/proc/nschild"
)

// Config has the parts of a node that builds need.
type Config struct {
	NoContainers string // why the node cannot run containers; empty: it can

	Dir   string // for the temporary files of builds, on the file system of the store
	Store *image.Store
	Pull  func(ctx context.Context, ref string, o image.PullOptions) (*image.Image, error)
	// Users returns the subordinate IDs with which the store unpacks layers, or nil.
	Users func() nschild.Users
	Steps Steps
	// Tagged is called with each name that an image gets. It may be nil.
	Tagged func(img *image.Image, name string)
	Log    *slog.Logger
}

// Steps runs the commands of builds in sandboxes.
type Steps interface {
	// Run runs a step. If its exit status is 0, Run calls collect with the directory of a [layers.Stack] that has the changes.
	Run(ctx context.Context, step Step, collect func(dir string) error) (exitStatus int, err error)
	// Dialer connects from a sandbox on a network, until done is called.
	Dialer(ctx context.Context, network Network) (dial DialFunc, done func(), err error)
}

// A DialFunc is like [net.Dialer.DialContext].
type DialFunc func(ctx context.Context, network, address string) (net.Conn, error)

// A Network says what the steps of a build can reach.
type Network struct {
	Name   string  // empty: the default network of containers
	Egress *string // as the option --egress; nil: all hosts
}

// A Step is a RUN.
type Step struct {
	Image *image.Image // it has only layers
	// Task has the command, its user, mounts and limits.
	Task    model.Task
	Network Network
	ShmSize int64
	// Sources have to be mounted, because the task's mounts lead into them.
	Sources        []layers.Stack
	Stdout, Stderr io.Writer
}

// A Builder builds images. Its methods are safe for concurrent use.
type Builder struct {
	cfg   Config
	cache buildcache.Cache
	turns turns // of steps, and of the names of base images
}

// New returns a builder, and removes the files of builds that a killed node has left.
func New(cfg Config) *Builder {
	if err := statedir.Builds.Clear(cfg.Dir, cfg.Store.RemoveTree); err != nil {
		cfg.Log.Warn("cannot remove the files of interrupted builds: they only take disk space", "error", err)
	}
	return &Builder{cfg: cfg, cache: cfg.Store.BuildCache()}
}

// Begin starts a build, which ends with ctx. The caller must close it.
func (b *Builder) Begin(ctx context.Context, c Client) (*Job, error) {
	if b.cfg.NoContainers != "" {
		return nil, refuse("this node cannot run containers, which builds need: %s", b.cfg.NoContainers)
	}
	if err := os.MkdirAll(b.cfg.Dir, 0o700); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(b.cfg.Dir, statedir.BuildPrefix)
	if err != nil {
		return nil, err
	}
	return newJob(ctx, b, c, dir), nil
}

// refuse returns the error for a feature that ovnd lacks.
func refuse(format string, args ...any) error {
	return cerrdefs.ErrNotImplemented.WithMessage(fmt.Sprintf(format, args...))
}

// Usage returns the entries of the cache that take space.
func (b *Builder) Usage() ([]buildcache.Entry, error) {
	all, err := b.cache.List()
	var list []buildcache.Entry
	for _, e := range all {
		if e.Layer != "" || e.Mount {
			list = append(list, e)
		}
	}
	return list, err
}

// Prune removes the entries of the cache that were not used for some time, except for the newest keepBytes.
func (b *Builder) Prune(unusedFor time.Duration, keepBytes int64) (removed []buildcache.Entry, err error) {
	list, err := b.cache.List()
	if keepBytes > 0 {
		list = buildcache.Excess(list, keepBytes)
	}
	for _, e := range list {
		if time.Since(e.Used) < unusedFor {
			continue
		}
		ok, removeErr := b.cache.Remove(e, b.cfg.Store.RemoveTree)
		if ok && e.Size > 0 {
			removed = append(removed, e)
		}
		err = errors.Join(err, removeErr)
	}
	return removed, errors.Join(err, b.sweep())
}

// trim keeps the cache within its limits. replaced means that a layer may have lost its entry.
func (b *Builder) trim(replaced bool) error {
	list, err := b.cache.List()
	if len(buildcache.Excess(list, buildcache.MaxBytes)) > 0 {
		_, err = b.Prune(0, buildcache.MaxBytes)
	} else if replaced {
		err = b.sweep()
	}
	return err
}

// sweep removes the layers that neither an image nor the cache has.
func (b *Builder) sweep() error {
	_, _, err := b.cfg.Store.Prune(func(*image.Image) bool { return false })
	return err
}
