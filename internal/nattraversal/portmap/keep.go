package portmap

import (
	"context"
	"crypto/rand"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
)

// A keeper keeps one port mapped.
type keeper struct {
	cfg        Config
	log        *slog.Logger
	nonce      [12]byte // for PCP
	nonceSaved bool
	records    []record // oldest first

	mappers func(path) []mapper // the best one first

	announced   <-chan netip.Addr // senders of announcements; nil: none are heard
	announcedAt time.Time         // when the last one was followed

	by      mapper // made the mapping; nil: the port is not mapped
	mapping Mapping

	now func() time.Time // the wall clock, which goes on while the machine sleeps; timers do not
	timing
}

// timing has the times that tests shorten.
type timing struct {
	patience   time.Duration // for answers by a better protocol
	answer     time.Duration // for any answer
	routes     time.Duration // between looks at the default route
	check      time.Duration // between questions whether the router still knows the mapping
	firstRetry time.Duration // after a router that maps no port; doubles each time
	lastRetry  time.Duration
}

func newKeeper(cfg Config) *keeper {
	k := &keeper{
		cfg: cfg, log: cfg.Log, now: wallClock,
		patience:   250 * time.Millisecond,
		answer:     3 * time.Second,
		routes:     5 * time.Second,
		check:      30 * time.Second,
		firstRetry: time.Minute,
		lastRetry:  10 * time.Minute,
	}
	if k.log == nil {
		k.log = slog.New(slog.DiscardHandler)
	}
	_, _ = rand.Read(k.nonce[:]) // never fails
	k.load()
	k.mappers = func(p path) []mapper {
		return []mapper{&pcp{path: p, nonce: k.nonce}, &natPMP{path: p}, &upnp{path: p, intend: k.addRecord}}
	}
	return k
}

// wallClock returns the time without Go's monotonic reading, which stops with the machine.
func wallClock() time.Time { return time.Now().Round(0) }

func (k *keeper) run(ctx context.Context) {
	defer k.remove(ctx)
	var err error
	if k.announced, err = listenAnnouncements(ctx); err != nil {
		k.log.Debug("not listening for announcements of the router", "error", err)
	}
	retry := backoff.New(k.firstRetry, k.lastRetry)
	for ctx.Err() == nil {
		began := k.now() // before the request: the lease also runs while the machine sleeps right after the answer
		p, err := findPath(k.cfg)
		var l lease
		if err == nil {
			l, err = k.mapPort(ctx, p)
		}
		if ctx.Err() != nil {
			return
		}
		pause := l.lifetime / 2
		if err == nil {
			retry.Reset()
		} else {
			k.log.Debug("no router maps the port", "port", k.cfg.Internal.Port(), "error", err)
			k.ended()
			began, pause = k.now(), retry.Next()
		}
		if moved := k.wait(ctx, p, began, pause); moved {
			k.ended() // nothing is sent to the previous gateway: its address may belong to another machine here
			retry.Reset()
		}
	}
}

// mapPort makes a mapping or renews it, and reports what changed.
func (k *keeper) mapPort(ctx context.Context, p path) (lease, error) {
	if !k.nonceSaved {
		k.save() // before the router sees it
	}
	asking, cancel := context.WithTimeout(ctx, k.answer)
	defer cancel()
	by, l, err := mapFirst(asking, k.mappers(p), k.patience, k.preferredPort(p))
	if err != nil {
		return lease{}, err
	}
	k.by = by
	if m := (Mapping{External: l.external, By: by.name()}); m != k.mapping {
		k.mapping = m
		k.addRecord(p.record(m))
		k.log.Info("the router maps a port to this machine", "external", m.External, "internal", p.internal(), "by", m.By)
		k.report(true)
	}
	cleaning, cancel := context.WithTimeout(ctx, k.answer)
	defer cancel()
	k.removeLeftovers(cleaning, p)
	return l, nil
}

// wait returns after d, or when ctx ends, the path to the router changes, the router
// has lost the mapping or says that it may have. It reports whether the path changed.
// Timers stop while the machine sleeps, so it also compares the wall clock with began.
func (k *keeper) wait(ctx context.Context, p path, began time.Time, d time.Duration) (moved bool) {
	end := time.NewTimer(d)
	defer end.Stop()
	var routes, check <-chan time.Time
	if k.cfg.NetworkChanged == nil {
		routes = time.Tick(k.routes)
	}
	if k.by != nil {
		check = time.Tick(k.check)
	}
	var follow <-chan time.Time // fires when an announcement is due
	for {
		select {
		case <-ctx.Done():
			return false
		case <-end.C:
			return false
		case <-k.cfg.NetworkChanged:
			if q, _ := findPath(k.cfg); q != p {
				return true
			}
			// Another network may have the same addresses.
			follow = time.After(announcementPause - time.Since(k.announcedAt))
		case <-routes:
			if q, _ := findPath(k.cfg); q != p { // without a path, q is zero
				return true
			}
			if k.now().Sub(began) > d {
				return false
			}
		case from := <-k.announced:
			if from == p.gateway {
				follow = time.After(announcementPause - time.Since(k.announcedAt))
			}
		case <-follow:
			k.announcedAt = time.Now()
			return false
		case <-check:
			if !k.holds(ctx) {
				return false
			}
		}
	}
}

// holds reports whether the router still knows the mapping.
func (k *keeper) holds(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, k.answer)
	defer cancel()
	err := k.by.check(ctx, k.mapping.External)
	if err != nil && ctx.Err() == nil {
		k.log.Debug("mapping the port again", "external", k.mapping.External, "error", err)
	}
	return err == nil
}

// ended reports that the mapping is gone, if there was one.
func (k *keeper) ended() {
	if k.by != nil {
		k.log.Info("the router no longer maps a port to this machine", "external", k.mapping.External, "by", k.mapping.By)
		k.report(false)
		k.by, k.mapping = nil, Mapping{}
	}
}

func (k *keeper) report(ok bool) {
	if k.cfg.Changed != nil {
		k.cfg.Changed(k.mapping, ok)
	}
}

// remove removes all mappings from the router after ctx has ended.
func (k *keeper) remove(ctx context.Context) {
	ctx = context.WithoutCancel(ctx)
	p, err := findPath(k.cfg)
	if current := p.record(k.mapping); err == nil && k.by != nil && slices.Contains(k.records, current) {
		ctx, cancel := context.WithTimeout(ctx, removeTimeout)
		defer cancel()
		if err := k.by.unmap(ctx, k.mapping.External); err != nil {
			k.log.Debug("the router keeps the mapping until its lease ends, or until the next start", "external", k.mapping.External, "error", err)
		} else {
			k.records = slices.DeleteFunc(k.records, func(r record) bool { return r == current })
			k.save()
		}
	}
	k.ended()
	k.removeAll(ctx, removeTimeout)
}

// removeTimeout limits each of the two steps of remove.
const removeTimeout = time.Second

// removeAll removes the recorded mappings from the present gateway. There is no current mapping.
func (k *keeper) removeAll(ctx context.Context, timeout time.Duration) {
	if p, err := findPath(k.cfg); err == nil {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		k.removeLeftovers(ctx, p)
	}
}
