package meter

import (
	"github.com/ovnd/ovnd/internal/flowlog"
	"github.com/ovnd/ovnd/internal/flowtrack"
)

// helloPatience is how many seconds a connection to the outside waits for its TLS name before it enters the log.
const helloPatience = 2

// NameServer gives a connection to the outside the name in its TLS ClientHello, unless that is empty. denied
// means that the connection ends for this name.
func (m *Meter) NameServer(conn flowtrack.Flow, name string, denied bool) {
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
	if denied {
		f.state = ignored
		m.log.Add(flowlog.Key{Edge: f.edge, Verdict: flowlog.Denied}, 1, 0)
	}
}

// awaitsHello reports whether a flow's server may still get another name. age is in seconds.
func (f *flow) awaitsHello(k key, age int64) bool {
	return f.state == opening && k.IsTCP() && f.edge.To.Kind == flowlog.Outside && age < helloPatience
}
