package node

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/dataplane/capture"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

const (
	// captureInterval is the time between two writes of captured packets.
	captureInterval = 50 * time.Millisecond
	// captureFlush is the number of bytes that are collected for one write.
	captureFlush = 64 << 10
	// listTimeout limits the request for the swarm's networks.
	listTimeout = 2 * time.Second
)

// Capture implements apiserver.CaptureBackend.
func (n *Node) Capture(req types.CaptureRequest) (func(context.Context, io.Writer) error, error) {
	m := n.current()
	if m == nil {
		return nil, cerrdefs.ErrFailedPrecondition.WithMessage("this node is in no swarm, so it has no packets to capture")
	}
	filter, err := capture.ParseFilter(req.Filter)
	if err != nil {
		return nil, cerrdefs.ErrInvalidArgument.WithMessage(err.Error())
	}
	selects := req.Target != "" || req.Filter != "" || req.DropsOnly
	if req.Wire && selects {
		return nil, cerrdefs.ErrInvalidArgument.WithMessage("--wire cannot be combined with a target, a filter or --drops, because encrypted datagrams hide their content: use --underlay")
	}
	cfg := dataplane.TapConfig{Underlay: req.Underlay || req.Wire, Wire: req.Wire, DropsOnly: req.DropsOnly, Snaplen: req.Snaplen}
	if req.Filter != "" {
		cfg.Match = filter.Match
	}
	if err := n.captureTarget(m, req, &cfg); err != nil {
		return nil, err
	}
	tap, err := m.Switch().AddTap(cfg)
	if err != nil {
		return nil, cerrdefs.ErrUnavailable.WithMessage(err.Error())
	}
	c := &capturer{node: n, tap: tap, wire: req.Wire, local: m.Switch().UnderlayAddr()}
	return func(ctx context.Context, w io.Writer) error {
		defer tap.Close()
		return c.run(ctx, w, m.Ended())
	}, nil
}

// captureTarget limits a tap to the target of the request.
func (n *Node) captureTarget(m *overlay.Membership, req types.CaptureRequest, cfg *dataplane.TapConfig) error {
	if req.Target == "" {
		return nil
	}
	for _, snap := range n.overlay.Store.Networks() {
		if snap.Name == req.Target || snap.ID == req.Target {
			cfg.NetworkID = snap.ID
			return nil
		}
	}
	if tapPorts(m, cfg, func(name string) bool { return name == req.Target || strings.HasPrefix(name, req.Target+".") }) {
		return nil
	}
	ofCompose, err := model.ComposeContainers(n.containers.Containers(), req.Target)
	isOfCompose := func(name string) bool {
		return slices.ContainsFunc(ofCompose, func(c model.Container) bool { return c.Name == name })
	}
	if err != nil || tapPorts(m, cfg, isOfCompose) {
		return err
	}
	for _, snap := range n.overlay.Store.Networks() {
		for _, ep := range snap.Endpoints.All() {
			if ep.Name == req.Target || strings.HasPrefix(ep.Name, req.Target+".") {
				node := cmp.Or(snap.Hostnames()[ep.VTEP], snap.Peers[ep.VTEP])
				return cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("%s runs on node %s: run the capture there", req.Target, node))
			}
		}
	}
	if id := n.futureNetwork(req.Target); id != "" {
		cfg.NetworkID = id
		return nil
	}
	return cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("no task, command or network on this node is called %s", req.Target))
}

// tapPorts limits a tap to the ports with some names. It reports false if no port has such a name.
func tapPorts(m *overlay.Membership, cfg *dataplane.TapConfig, wanted func(name string) bool) bool {
	for _, p := range m.Switch().Stats().Ports {
		if wanted(p.Name) {
			cfg.EndpointIDs = append(cfg.EndpointIDs, p.EndpointID)
			cfg.Addrs = append(cfg.Addrs, p.Addrs...)
		}
	}
	return len(cfg.EndpointIDs) > 0
}

// futureNetwork returns the ID of a network that this node joins with its first task there, or
// "". Workers do not know such networks.
func (n *Node) futureNetwork(target string) string {
	ctx, cancel := context.WithTimeout(context.Background(), listTimeout)
	defer cancel()
	networks, err := n.overlay.Networks(ctx)
	if err != nil {
		return ""
	}
	for i := range networks {
		if networks[i].Name == target || networks[i].ID == target {
			return networks[i].ID
		}
	}
	return ""
}

// A capturer writes the packets of a tap as pcapng.
type capturer struct {
	node  *Node
	tap   *dataplane.Tap
	wire  bool           // the tap has datagrams as they are on the wire
	local netip.AddrPort // of the underlay
	// The last datagram, and its payload.
	buf, payload []byte
}

func (c *capturer) run(ctx context.Context, w io.Writer, ended <-chan struct{}) error {
	version, _, _ := buildinfo.Read()
	blocks := &collector{w: w}
	out, err := capture.NewWriter(blocks, "ovnd "+version)
	if err != nil {
		return err
	}
	tick := time.NewTicker(captureInterval)
	defer tick.Stop()
	var reported uint64
	for {
		if err := blocks.flush(); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-ended:
			return nil
		case <-tick.C:
		}
		packets, lost := c.tap.Read()
		for i := range packets {
			if err := out.WritePacket(c.describe(&packets[i])); err != nil {
				return err
			}
		}
		if lost != reported {
			reported = lost
			if err := out.WriteLost(time.Now(), lost); err != nil {
				return err
			}
		}
	}
}

// describe returns the comment on a packet: where it was captured, sender and receiver,
// and why it was dropped.
func (c *capturer) describe(t *dataplane.TappedPacket) capture.Packet {
	p := capture.Packet{Interface: t.Port, Time: t.Time, Data: t.Data, Length: t.Length, Sent: t.Sent}
	snap := c.node.overlay.Store.Load(t.NetworkID)
	inner := t.Data
	var notes []string
	switch {
	case t.Peer.IsValid():
		p.Interface = "underlay"
		from, to := netip.AddrPortFrom(t.Peer, c.local.Port()), c.local
		if t.Sent {
			from, to = to, from
		}
		payload := t.Data
		if !t.Raw {
			c.payload = capture.VXLAN(c.payload, t.VNI, t.Data)
			payload, inner = c.payload, inner[min(len(inner), encap.EthernetHeaderLen):]
		}
		c.buf = capture.Datagram(c.buf, from, to, payload, t.Length+len(payload)-len(t.Data))
		p.Length += len(c.buf) - len(t.Data)
		p.Data = c.buf
	case snap == nil:
	case t.Port == "":
		p.Interface = snap.Name
	default:
		p.Interface += " on " + snap.Name
	}
	switch src, dst, ok := capture.Addrs(inner); {
	case c.wire:
	case t.Raw:
		notes = append(notes, "not VXLAN: a handshake, or a datagram from an unknown sender")
	case ok && snap != nil:
		notes = append(notes, nameOf(snap, src)+" to "+nameOf(snap, dst))
		if client, ok := clientaddr.ParseOption(inner); ok && t.Drop == "" {
			notes = append(notes, "for client "+client.String())
		}
	}
	if t.Sealed {
		notes = append(notes, model.CommentSealed)
	}
	if t.Drop != "" {
		notes = append(notes, "dropped: "+t.Drop)
	}
	p.Comment = strings.Join(notes, "; ")
	return p
}

// nameOf returns the name of the task or service at an address, or the address.
func nameOf(snap *directory.Snapshot, a netip.Addr) string {
	if ep, ok := snap.Lookup(a); ok && ep.Name != "" {
		return ep.Name
	}
	if s, ok := snap.VIPs.Get(a); ok {
		return s.Name + " (VIP)"
	}
	return a.String()
}

// A collector combines small writes into larger ones.
type collector struct {
	w   io.Writer
	buf []byte
}

func (c *collector) Write(b []byte) (int, error) {
	c.buf = append(c.buf, b...)
	if len(c.buf) < captureFlush {
		return len(b), nil
	}
	return len(b), c.flush()
}

func (c *collector) flush() error {
	if len(c.buf) == 0 {
		return nil
	}
	_, err := c.w.Write(c.buf)
	c.buf = c.buf[:0]
	return err
}
