package splice

import (
	"bytes"
	"io"
	"math/rand/v2"
	"testing"
)

// Writes of all sizes arrive in order through two sockets, with pipes and without, and no
// pipe is lost.
func TestSocketCopy(t *testing.T) {
	for _, withPipes := range []bool{true, false} {
		var held []*pipe
		for !withPipes {
			p := pipes.get()
			if p == nil {
				break
			}
			held = append(held, p)
		}
		client, near := pair(t)
		server, far := pair(t)
		done := make(chan struct{})
		go func() { Conns(near, far); close(done) }()
		data := make([]byte, 20<<20)
		r := rand.NewChaCha8([32]byte{1})
		_, _ = r.Read(data)
		go func() {
			random := rand.New(r)
			for rest := data; len(rest) > 0; {
				n := min(1<<random.IntN(22), len(rest))
				if _, err := client.Write(rest[:n]); err != nil {
					t.Error(err)
					break
				}
				rest = rest[n:]
			}
			_ = client.CloseWrite()
		}()
		if got, err := io.ReadAll(server); err != nil || !bytes.Equal(got, data) {
			t.Errorf("with pipes %v: %d bytes arrived, error %v, want the same %d", withPipes, len(got), err, len(data))
		}
		if _, err := io.WriteString(server, "late"); err != nil {
			t.Error(err)
		}
		server.Close()
		if got, err := io.ReadAll(client); err != nil || string(got) != "late" {
			t.Errorf("with pipes %v: answer %q, error %v", withPipes, got, err)
		}
		<-done
		for _, p := range held {
			pipes.put(p, 0)
		}
	}
	if pipes.made == 0 || len(pipes.free) != pipes.made {
		t.Errorf("%d of %d pipes are free, want all", len(pipes.free), pipes.made)
	}
}

// If a connection breaks while data is in its pipe, the next connection does not get
// that data.
func TestPipeWithRest(t *testing.T) {
	var p pipePool
	a := p.get()
	if a == nil || p.made != 1 {
		t.Fatalf("got %v, %d made", a, p.made)
	}
	p.put(a, 1)
	if p.made != 0 || len(p.free) != 0 {
		t.Errorf("a pipe with data is kept: %d made, %d free", p.made, len(p.free))
	}
}
