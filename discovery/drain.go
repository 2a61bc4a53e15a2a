package discovery

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/wakeup"
)

/* Draining an endpoint

Each node balances connections by its own snapshot. If a task stopped as soon as its endpoint is marked Disabled, nodes
that have not heard of that would still send it new connections. So the task's node waits for acknowledgements:

 1. Drain announces the endpoint as Disabled.
 2. Each node publishes a snapshot with that change, and calls Applied when the snapshot is in use.
 3. That node then lists the endpoint in its entry of appliedTable (acks.go).
 4. Drain returns when it has seen the endpoint in the entry of every other node, and this node has applied it too.

An acknowledgement also says whether that node's DNS has named the endpoint in an answer that is still valid. Drain notes
that in this node's directory.Answers, which then speaks for the whole network.

Docker's nodes have no such entry, and an ovnd node may hang, so the wait needs timeouts. They cannot count from the
call: if many endpoints drain at once, the record waits in gossip's queue for seconds. They count from drain.sent, an
estimate of when that queue is empty. Acknowledgements can be late too, because an entry lists only maxListed endpoints
at a time. So drainTimeout starts again for a node whenever it acknowledges any of this node's drains. */

const (
	// silentTimeout is how long Drain waits for nodes without an entry in appliedTable,
	// which are Docker's nodes. It is long enough for gossip to reach them.
	silentTimeout = 2 * time.Second
	// drainTimeout is how long Drain waits for a node that has an entry but acknowledges
	// none of this node's endpoints. Both times begin when gossip has sent the record.
	drainTimeout = 3 * time.Second
	// maxDrainTime limits the wait if gossip is busy all the time.
	maxDrainTime = time.Minute
	// gossipRate is how many bytes of new records NetworkDB sends in a second on each
	// network: five packets of 1,400 bytes, which are not full.
	gossipRate = 5000
	// recordOverhead is what gossip adds to the value of a record, in bytes.
	recordOverhead = 140
)

// A drain is one call of Drain. Discovery's lock guards it.
type drain struct {
	networkID, endpointID string

	id      uint64 // see drainID
	version uint64 // of the first snapshot in which the endpoint drains
	began   time.Time
	acked   map[string]bool // by gossip name; a node's record may list the endpoint only for a turn
	sent    time.Time       // when gossip will have sent the endpoint's record, by estimate
	cached  bool            // an acknowledgement has said that a client may have cached the endpoint's address
}

// note reads the record of a node, and reports whether it has a new acknowledgement.
func (w *drain) note(node string, draining []uint64) bool {
	if w.acked[node] || !slices.Contains(draining, w.id) {
		return false
	}
	w.acked[node] = true
	return true
}

// within reports whether less than limit has passed since t, and the drain may go on.
func (w *drain) within(limit time.Duration, t time.Time) bool {
	return time.Since(t) < limit && time.Since(w.began) < max(limit, maxDrainTime)
}

// noteQueued accounts for bytes of records that were added to gossip's queue. NetworkDB does
// not send in order, so a drain's record has been sent only when the queue is empty.
func (a *acks) noteQueued(bytes int, now time.Time) {
	queued := max(a.queueEmpty.Sub(now), 0) + time.Duration(bytes)*time.Second/gossipRate
	a.queueEmpty = now.Add(min(queued, maxDrainTime))
	for w := range a.drains {
		if now.Before(w.sent.Add(lookInterval)) {
			w.sent = a.queueEmpty
		}
	}
}

// Backlog estimates how long gossip takes to send the records that this node has changed on a network.
func (d *Discovery) Backlog(networkID string) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if n, ok := d.networks[networkID]; ok {
		return max(time.Until(n.acks.queueEmpty), 0)
	}
	return 0
}

// Drain marks a local endpoint as Disabled. It returns when all live ovnd nodes on the
// network, including this one, have applied that, so that no node starts a new
// connection to the endpoint. Any number of endpoints may drain at once; gossip carries
// at least 25 a second on each network. For nodes that never acknowledge (Docker's) Drain waits
// 2 s longer than that takes.
//
// Drain returns an error if a node acknowledges nothing for 3 s, after a minute, and if ctx
// ends. The endpoint stays Disabled.
func (d *Discovery) Drain(ctx context.Context, networkID, endpointID string) error {
	w, err := d.beginDrain(networkID, endpointID)
	if err != nil {
		return err
	}
	defer d.endDrain(w)
	// Neither time nor nodes that leave cause a notification.
	tick := time.NewTicker(lookInterval)
	defer tick.Stop()
	for {
		news, err := d.checkDrain(w)
		if news == nil {
			return err
		}
		select {
		case <-news:
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// beginDrain marks a local endpoint as Disabled and starts to collect acknowledgements.
func (d *Discovery) beginDrain(networkID, endpointID string) (*drain, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, ok := d.networks[networkID]
	if !ok {
		return nil, fmt.Errorf("endpoint %s: this node has not joined network %s", endpointID, networkID)
	}
	ep, ok := n.local[endpointID]
	if !ok {
		return nil, fmt.Errorf("endpoint %s on network %s does not belong to this node", endpointID, networkID)
	}
	ep.Disabled = true
	if err := n.add(ep); err != nil {
		return nil, err
	}
	d.publishLocked(n)
	wakeup.Signal(d.wake)
	w := &drain{
		networkID: networkID, endpointID: endpointID,
		id: drainID(endpointID), version: d.version, began: time.Now(), acked: make(map[string]bool),
	}
	w.sent = w.began
	if n.acks.queueEmpty.After(w.sent) {
		w.sent = n.acks.queueEmpty
	}
	for node, draining := range n.acks.others {
		w.note(node, draining)
	}
	if n.acks.drains == nil {
		n.acks.drains = make(map[*drain]struct{})
	}
	n.acks.drains[w] = struct{}{}
	return w, nil
}

func (d *Discovery) endDrain(w *drain) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if n, ok := d.networks[w.networkID]; ok {
		delete(n.acks.drains, w)
		if ep, ok := n.local[w.endpointID]; ok && w.cached {
			n.answers.Note(&ep)
		}
	}
}

// checkDrain returns a channel if Drain has to wait. It is closed when that may have
// changed. Otherwise the error is Drain's.
func (d *Discovery) checkDrain(w *drain) (news <-chan struct{}, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, ok := d.networks[w.networkID]
	if !ok {
		return nil, nil
	}
	var missing []string
	if n.acks.version > 0 && n.acks.version < w.version {
		if time.Since(w.began) < d.drainFor {
			return d.news, nil
		}
		missing = append(missing, d.name)
	}
	// A node that does not know this endpoint's names has nothing to apply.
	if n.entries[w.endpointID].naming != nil {
		if d.awaitsSilentLocked(n, w) {
			return d.news, nil
		}
		for name := range n.acks.others {
			if name == d.name || w.acked[name] {
				continue
			}
			if w.within(d.drainFor, w.sent) || w.within(d.drainFor, n.acks.progress[name]) {
				return d.news, nil
			}
			missing = append(missing, name)
		}
	}
	if len(missing) > 0 {
		slices.Sort(missing)
		return nil, fmt.Errorf("network %s: no acknowledgement from %s", n.cfg.Name, strings.Join(missing, ", "))
	}
	return nil, nil
}

// awaitsSilentLocked reports whether gossip may still be on its way to nodes that never
// acknowledge.
func (d *Discovery) awaitsSilentLocked(n *network, w *drain) bool {
	if !w.within(d.silentFor, w.sent) {
		return false
	}
	// The members are unknown until the first tick after joining.
	if n.members == nil {
		return d.status.Running
	}
	for _, name := range n.members {
		if _, speaks := n.acks.others[name]; !speaks && name != d.name {
			return true
		}
	}
	return false
}

// Applied reports to Discovery that this node's forwarding, load balancer and DNS use
// this version of the network. Versions may be skipped, except the newest.
func (d *Discovery) Applied(networkID string, version uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, ok := d.networks[networkID]
	if !ok {
		return
	}
	if n.acks.apply(version) && n.acks.list(time.Now()) {
		wakeup.Signal(d.wake)
	}
	d.notifyLocked()
}

// notifyLocked wakes the goroutines that wait for news.
func (d *Discovery) notifyLocked() {
	close(d.news)
	d.news = make(chan struct{})
}
