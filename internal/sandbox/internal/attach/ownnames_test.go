package attach

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/sandbox/internal/netdev"
)

func TestMain(m *testing.M) { lab.Main(m) }

// A container's resolv.conf is a separate mount, a machine's is not.
// The file names the resolver while the resolver runs. Its original content can be
// restored from it, also after a kill.
func TestOwnNames(t *testing.T) {
	path := filepath.Join(t.TempDir(), "resolv.conf")
	const was = "nameserver 127.0.0.11\noptions ndots:0\n"
	if err := os.WriteFile(path, []byte(was), 0o600); err != nil {
		t.Fatal(err)
	}
	read := func() string {
		t.Helper()
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	var r *netdev.Resolver
	var restore func()
	err := lab.New(t).Host("container").Do(func() (err error) {
		r, restore, err = ownNamesAt([]byte("nameserver 127.0.0.11\n"), path)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := netdev.CheckResolver(r); err != nil {
		t.Error(err)
	}
	if err := r.Close(); err != nil {
		t.Error(err)
	}
	replaced := read()
	if f := (&resolvFile{was: []byte(replaced)}); f.serves(netdev.ResolverAddr.Addr()) || replaced == was {
		t.Errorf("the file is:\n%s", replaced)
	}
	if got := string(OriginalResolv([]byte(replaced))); got != was {
		t.Errorf("it was:\n%s", got)
	}
	restore()
	if got := read(); got != was {
		t.Errorf("restored:\n%s", got)
	}
}
