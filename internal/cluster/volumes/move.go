package volumes

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/identity"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
)

/* Moving a volume

The manager that has the user's request copies the volume while its tasks run. That changes nothing in the swarm, so it
can end at any moment. Then it stores a Move, and from there on the leader does the rest, whichever manager that is:

	stopping  the tasks stop, and the last changes are copied and checked. Any failure ends the move.
	copied    the target has it all on its disk. It is told to make that its volume, until it answers.
	moved     the nodes' labels name the target, and the tasks start there. The original is deleted.

The labels and the phase "moved" change in one transaction. Before it only the original counts, and after it only the
copy. No task runs with either from the first phase to that transaction. */

// MoveKind is the name of the extension whose resources are moves.
const MoveKind = "ovnd.moves"

// A Phase says how far a move has come.
type Phase string

// The phases of a move. The record of a complete move is deleted.
const (
	PhaseStopping Phase = "stopping"
	PhaseCopied   Phase = "copied"
	PhaseMoved    Phase = "moved"
	PhaseFailed   Phase = "failed"
)

// A Move gives a node some volumes, and the slots that have used them on another node.
type Move struct {
	ID       string `json:"-"`
	From, To string // node IDs
	Volumes  []MovedVolume
	Phase    Phase
	Error    string `json:",omitempty"` // why it has failed, or is delayed
	// FromBackup means that the volumes are staged on the target already. From, which may be empty, keeps its files.
	FromBackup bool `json:",omitempty"`
	Replace    bool `json:",omitempty"` // the target's volumes may be replaced
	// Service and Slot are set if the leader has begun the move by itself, for that slot's restored volumes.
	Service string `json:",omitempty"`
	Slot    uint64 `json:",omitempty"`
}

// A MovedVolume is one of the volumes of a move.
type MovedVolume struct {
	Name     string // on the target
	FromName string
	Receipt  string `json:",omitempty"` // of the staged copy
}

// Encode returns the name and the payload of a move's resource.
func (m *Move) Encode() (name string, data []byte) {
	data, _ = json.Marshal(m) // it has only plain fields
	return "move-" + identity.NewID(), data
}

// DecodeMove returns the move in a resource. A record that it cannot read is a move that has failed.
func DecodeMove(r *swarmapi.Resource) *Move {
	m := new(Move)
	if err := json.Unmarshal(r.Payload.GetValue(), m); err != nil || len(m.Volumes) == 0 {
		m = &Move{Phase: PhaseFailed, Error: "its record is damaged"}
	}
	m.ID = r.ID
	return m
}

// ReadMoves returns the moves in a store, the oldest first.
func ReadMoves(tx store.ReadTx) (moves []*Move) {
	resources, _ := store.FindResources(tx, store.ByKind(MoveKind)) // it fails only for other selectors
	slices.SortFunc(resources, func(a, b *swarmapi.Resource) int { return a.Meta.CreatedAt.Compare(b.Meta.CreatedAt) })
	for _, r := range resources {
		moves = append(moves, DecodeMove(r))
	}
	return moves
}

// create stores a new move.
func (m *Move) create(tx store.Tx) error {
	if kinds, _ := store.FindExtensions(tx, store.ByName(MoveKind)); len(kinds) == 0 { // it fails only for other selectors
		if err := store.CreateExtension(tx, &swarmapi.Extension{ID: identity.NewID(), Annotations: swarmapi.Annotations{Name: MoveKind}}); err != nil {
			return err
		}
	}
	name, data := m.Encode()
	return store.CreateResource(tx, &swarmapi.Resource{
		ID: identity.NewID(), Kind: MoveKind, Annotations: swarmapi.Annotations{Name: name}, Payload: &gogotypes.Any{TypeUrl: MoveKind, Value: data},
	})
}

// update stores the changes of a move.
func (m *Move) update(tx store.Tx) error {
	r := store.GetResource(tx, m.ID)
	if r == nil {
		return store.ErrNotExist
	}
	_, data := m.Encode()
	r.Payload = &gogotypes.Any{TypeUrl: MoveKind, Value: data}
	return store.UpdateResource(tx, r)
}

func (m *Move) has(volume string) bool {
	return slices.ContainsFunc(m.Volumes, func(v MovedVolume) bool { return v.Name == volume })
}

// Names returns the names of the volumes on the target.
func (m *Move) Names() []string {
	names := make([]string, len(m.Volumes))
	for i, v := range m.Volumes {
		names[i] = v.Name
	}
	return names
}

func (m *Move) names() string { return strings.Join(m.Names(), ", ") }

// holdsTasks reports whether the tasks of a move have to wait. After an automatic move has failed, its task waits for the
// next attempt.
func (m *Move) holdsTasks() bool {
	return m.Phase == PhaseStopping || m.Phase == PhaseCopied || m.Phase == PhaseFailed && m.isAutomatic()
}

func (m *Move) isAutomatic() bool { return m.Service != "" }

// describe says why a task waits for a move.
func (m *Move) describe(nodes []*swarmapi.Node) string {
	text := fmt.Sprintf("waiting for volume %s to move to node %s", m.names(), nameOf(nodes, m.To))
	if m.Error != "" {
		text += ": " + m.Error
	}
	return text
}

func nameOf(nodes []*swarmapi.Node, id string) string {
	if n := findNode(nodes, id); n != nil {
		return cmp.Or(spec.Hostname(n), id)
	}
	return id
}

// moveOf returns a move that concerns a held task, or nil. A slot with a copy of its own on a third node is not concerned.
func (p *volumePlan) moveOf(t *swarmapi.Task) (found *Move) {
	for _, m := range p.moves {
		if !slices.ContainsFunc(p.mounts(t).all, m.has) {
			continue
		}
		if home := p.homeOf(t); home != nil && (m.isAutomatic() || home.ID != m.From && home.ID != m.To) {
			continue
		}
		if m.Service == t.ServiceID && m.Slot != t.Slot && !p.sharesCopy(t) {
			continue
		}
		if found = m; m.holdsTasks() {
			break
		}
	}
	return found
}

// overlaps reports whether two moves that have not failed read or write the same copy of a volume.
func (m *Move) overlaps(other *Move) bool {
	if m.Phase == PhaseFailed || other.Phase == PhaseFailed {
		return false
	}
	theirs := other.copies()
	return slices.ContainsFunc(m.copies(), func(at model.VolumeAt) bool { return slices.Contains(theirs, at) })
}

func (m *Move) copies() (copies []model.VolumeAt) {
	for _, v := range m.Volumes {
		if copies = append(copies, m.Source(v)); m.Phase != PhaseMoved {
			copies = append(copies, m.Target(v))
		}
	}
	return copies
}

// Source returns the original of one of the move's volumes.
func (m *Move) Source(v MovedVolume) model.VolumeAt {
	return model.VolumeAt{NodeID: m.From, Name: v.FromName}
}

// Target returns the copy of one of the move's volumes.
func (m *Move) Target(v MovedVolume) model.VolumeAt {
	return model.VolumeAt{NodeID: m.To, Name: v.Name}
}
