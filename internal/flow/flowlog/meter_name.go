package flowlog

import (
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// helloPatience is how many seconds a connection to the outside waits for its TLS name before it enters the log.
const helloPatience = 2

// Revise gives a connection to the outside a new decision, after its first bytes. name is the server name in its TLS
// ClientHello, or empty. denied means that this decision ends the connection.
func (m *Meter) Revise(conn flowtrack.Flow, name string, d Decision, denied bool) {
	if m == nil {
		return
	}
	k := conn.Key()
	k.ClearLocalAddr()
	t := m.tableOf(&k)
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.flows[k]
	if f == nil || f.state != opening && f.state != logged {
		return
	}
	if name != "" {
		f.edge.To.Name = name
	}
	f.edge.Decision = d
	switch {
	case denied:
		f.state = ignored
		m.log.Add(Key{Edge: f.edge, Verdict: Denied}, 1, 0)
	case f.state == logged: // the log has the connection with its first decision, and may have these bytes too
		m.log.Add(Key{Edge: f.edge}, 0, 0)
	}
}

// awaitsHello reports whether a flow's server may still get another name. age is in seconds.
func (f *flow) awaitsHello(k key, age int64) bool {
	return f.state == opening && k.IsTCP() && f.edge.To.Kind == Outside && age < helloPatience
}
