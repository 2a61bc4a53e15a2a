package netdb

import (
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"

	"github.com/ovnd/ovnd/internal/wakeup"
)

// A gatedTransport delivers nothing until open is closed, so that memberlist's goroutines do not
// read its configuration while Open changes it.
type gatedTransport struct {
	memberlist.NodeAwareTransport
	open     chan struct{}
	received chan<- struct{}
}

// PacketCh implements [memberlist.Transport]. Memberlist calls it again after each packet. That
// is the only sign that it may have queued a suspicion or a refutation.
func (t *gatedTransport) PacketCh() <-chan *memberlist.Packet {
	<-t.open
	wakeup.Signal(t.received)
	return t.NodeAwareTransport.PacketCh()
}

// StreamCh implements [memberlist.Transport].
func (t *gatedTransport) StreamCh() <-chan net.Conn {
	<-t.open
	return t.NodeAwareTransport.StreamCh()
}

// A delegate passes memberlist's calls on to NetworkDB, and tells the DB about them.
type delegate struct {
	memberlist.Delegate
	memberlist.EventDelegate
	db *DB
}

// NodeMeta implements [memberlist.Delegate].
func (d *delegate) NodeMeta(limit int) []byte {
	return appendMeta(d.Delegate.NodeMeta(limit), d.db.idle.Load())
}

// NotifyMsg implements [memberlist.Delegate].
func (d *delegate) NotifyMsg(b []byte) {
	if isIntroduction(b) {
		d.db.applyIntroduction(d.Delegate, b)
		d.db.noteChange()
		return
	}
	d.Delegate.NotifyMsg(b)
	if bulk := new(networkdb.BulkSyncMessage); isBulkSync(b) && decodeMessage(b, networkdb.MessageTypeBulkSync, bulk) {
		d.db.noteBulkSync(bulk)
		d.db.examineBulkSync(bulk)
		d.db.noteChange()
	} else if d.db.mayHaveNews() {
		d.db.noteChange()
	}
}

// decodeMessage decodes the body of a NetworkDB message. It reports false if the message is malformed
// or has another type.
func decodeMessage(b []byte, want networkdb.MessageType, body interface{ Unmarshal([]byte) error }) bool {
	var message networkdb.GossipMessage
	return message.Unmarshal(b) == nil && message.Type == want && body.Unmarshal(message.Data) == nil
}

// encodeMessage encodes a message of NetworkDB. The generated code cannot fail.
func encodeMessage(kind networkdb.MessageType, body interface{ Marshal() ([]byte, error) }) []byte {
	data, _ := body.Marshal()
	b, _ := (&networkdb.GossipMessage{Type: kind, Data: data}).Marshal()
	return b
}

// encodeNetworkEvent returns the message that a node has joined or is leaving a network.
func encodeNetworkEvent(node, id string, n network) []byte {
	event := &networkdb.NetworkEvent{Type: networkdb.NetworkEventTypeJoin, LTime: serf.LamportTime(n.ltime), NodeName: node, NetworkID: id}
	if n.leaving {
		event.Type = networkdb.NetworkEventTypeLeave
	}
	return encodeMessage(networkdb.MessageTypeNetworkEvent, event)
}

// encodeCompound returns one message that holds others.
func encodeCompound(msgs [][]byte) []byte {
	compound := &networkdb.CompoundMessage{Messages: make([]*networkdb.CompoundMessage_SimpleMessage, len(msgs))}
	for i, m := range msgs {
		compound.Messages[i] = &networkdb.CompoundMessage_SimpleMessage{Payload: m}
	}
	return encodeMessage(networkdb.MessageTypeCompound, compound)
}

// isBulkSync reports whether a message of NetworkDB begins as a bulk sync does.
func isBulkSync(b []byte) bool {
	const typeField = 1 << 3 // protobuf's tag of GossipMessage.Type
	return len(b) > 1 && b[0] == typeField && networkdb.MessageType(b[1]) == networkdb.MessageTypeBulkSync
}

// mayHaveNews reports whether the last message of a round can have changed anything. NetworkDB queues
// all news to pass it on, except on networks that are not synced yet.
func (db *DB) mayHaveNews() bool {
	db.RLock()
	defer db.RUnlock()
	for id, n := range db.lib.networks {
		awaitsSync := !n.inSync && len(db.lib.networkNodes[id]) > 1
		if n.tableRebroadcasts.NumQueued() > 0 || awaitsSync {
			return true
		}
	}
	return db.lib.networkBroadcasts.NumQueued()+db.lib.nodeBroadcasts.NumQueued() > 0
}

// GetBroadcasts implements [memberlist.Delegate]. It leaves out the joins that an introduction sends.
func (d *delegate) GetBroadcasts(overhead, limit int) [][]byte {
	msgs := d.Delegate.GetBroadcasts(overhead, limit)
	in := d.db.introduction.Load()
	if in == nil {
		return msgs
	}
	return slices.DeleteFunc(msgs, func(b []byte) bool {
		ev, ok := parseJoin(b)
		return ok && ev.NodeName == d.db.self && in.sendsJoin(ev.NetworkID)
	})
}

// MergeRemoteState implements [memberlist.Delegate].
func (d *delegate) MergeRemoteState(b []byte, join bool) {
	d.Delegate.MergeRemoteState(b, join)
	d.db.examinePushPull(b)
	d.db.noteChange()
}

// NotifyJoin implements [memberlist.EventDelegate].
func (d *delegate) NotifyJoin(n *memberlist.Node) {
	if d.db.buryOwnRunLocked(n) { //lockcheck:ignore memberlist holds nodeLock during this call
		return
	}
	d.db.dropAliveLocked(n)  //lockcheck:ignore likewise
	d.db.noteRivalsLocked(n) //lockcheck:ignore likewise
	d.EventDelegate.NotifyJoin(n)
	d.db.noteChange()
}

// NotifyUpdate implements [memberlist.EventDelegate]. The node may have become busy.
func (d *delegate) NotifyUpdate(n *memberlist.Node) {
	d.EventDelegate.NotifyUpdate(n)
	if in := d.db.introduction.Load(); in != nil {
		wakeup.Signal(in.strangers)
	}
}

// NotifyLeave implements [memberlist.EventDelegate].
func (d *delegate) NotifyLeave(n *memberlist.Node) {
	delete(d.db.displaced, n.Name)
	d.db.forgetAnswers(n.Name)
	d.EventDelegate.NotifyLeave(n)
	d.db.noteChange()
}

// AckPayload implements [memberlist.PingDelegate].
func (d *delegate) AckPayload() []byte { return d.db.currentDigests().marshal() }

// NotifyPingComplete implements [memberlist.PingDelegate].
func (d *delegate) NotifyPingComplete(n *memberlist.Node, rtt time.Duration, payload []byte) {
	if addr, ok := netip.AddrFromSlice(n.Addr); ok && d.db.cfg.RoundTrip != nil {
		d.db.cfg.RoundTrip(addr.Unmap(), rtt)
	}
	if d.settle(n) {
		d.db.noteChange()
		answered := *n
		goLimited(d.db.syncSlots, func() { d.db.syncAll(answered) })
	}
	d.db.countAnswer(n.Name)
	d.db.compare(*n, parseDigests(payload))
}
