package cluster

import (
	"reflect"

	"github.com/moby/swarmkit/v2/manager"
	"github.com/moby/swarmkit/v2/manager/state/raft"
)

// raftOf returns the raft node of a manager, which has the swarm's store. SwarmKit's API can
// neither change a task nor read the whole store at one instant, and the field is not exported.
// The result is nil if SwarmKit has renamed it: TestRaftIsWhereItWas fails then.
func raftOf(m *manager.Manager) *raft.Node {
	field := reflect.ValueOf(m).Elem().FieldByName("raftNode")
	if !field.IsValid() || field.Type() != reflect.TypeFor[*raft.Node]() {
		return nil
	}
	return (*raft.Node)(field.UnsafePointer())
}

// raftNode returns the raft node of the local manager, or nil.
func (l *localNode) raftNode() *raft.Node {
	r, _ := l.current()
	st := r.snapshot()
	if st.node == nil || st.conn == nil {
		return nil
	}
	m := st.node.Manager()
	if m == nil {
		return nil
	}
	return raftOf(m)
}
