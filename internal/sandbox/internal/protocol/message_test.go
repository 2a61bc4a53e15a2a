package protocol

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/model"
)

// FuzzParseAttach passes random messages to the node, as a shim process might send
// them.
func FuzzParseAttach(f *testing.F) {
	s := model.Spec{Interfaces: []model.Interface{testInterface("eth0", "10.10.0.3/16", "fd00::3/64")}}
	s.Interfaces[0].Gateway = s.Interfaces[0].Addrs[0].Addr()
	for _, m := range []AttachMessage{
		{Version: Version, ID: strings.Repeat("0a", 32), Token: testToken, Interfaces: s.Interfaces},
		{Version: Version, ID: strings.Repeat("0a", 32), Token: testToken},
	} {
		b, err := json.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b, len(m.Interfaces))
	}
	f.Add([]byte(`{"version":1,"interfaces":[{"queues":-1}]}`), 0)
	f.Fuzz(func(t *testing.T, b []byte, n int) {
		m, err := ParseAttach(b, n)
		if err != nil {
			return
		}
		left := n
		for _, in := range m.Interfaces {
			if in.Queues < 1 || in.Queues > left {
				t.Fatalf("%d queues of %d descriptors left", in.Queues, left)
			}
			left -= in.Queues
			for _, p := range in.Addrs {
				if !p.IsValid() {
					t.Fatal("invalid address")
				}
			}
		}
		if left != 0 || len(m.ID) != IDLen || m.Token == "" {
			t.Fatalf("accepted %+v with %d descriptors", m, n)
		}
		again, err := json.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := ParseAttach(again, n); err != nil {
			t.Fatalf("not accepted again: %v: %s", err, again)
		}
	})
}

// FuzzParseNodeMessage passes random messages to a shim process, as a node might send
// them.
func FuzzParseNodeMessage(f *testing.F) {
	f.Add([]byte(`{"kind":"attached"}`), 0)
	f.Add([]byte(`{"kind":"exec","exec":1}`), execFiles)
	f.Add([]byte(`{"kind":"stop","signal":15,"grace":10000000000}`), 0)
	f.Add([]byte(`{"kind":"signal","signal":9,"exec":3}`), 0)
	f.Fuzz(func(t *testing.T, b []byte, n int) {
		m, err := parseNodeMessage(b, n)
		if err != nil {
			return
		}
		if (m.Kind == NodeExec) != (n == execFiles) || m.Kind == NodeExec && m.Exec == 0 {
			t.Fatalf("accepted %+v with %d descriptors", m, n)
		}
		if m.Signal < 0 && (m.Kind == NodeSignal || m.Kind == NodeStop) || m.Grace < 0 && m.Kind == NodeStop {
			t.Fatalf("accepted %+v", m)
		}
	})
}

const testToken = "0123456789abcdef"
