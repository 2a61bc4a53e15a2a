package netdev

import (
	"net"
	"net/netip"
	"os"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

func TestMain(m *testing.M) { lab.Main(m) }

// Where the kernel refuses the rules, the resolver has port 53 itself.
func TestResolverWithoutNAT(t *testing.T) {
	for name, open := range map[string]func() ([]*os.File, error){
		"own": OpenResolver,
		"shared": func() ([]*os.File, error) {
			_, files, err := OpenSharedResolver(ResolverAddr.Addr())
			return files, err
		},
	} {
		var at netip.AddrPort
		err := lab.New(t).Host(name).Do(func() error {
			// The kernel refuses changes to a table that another socket owns.
			if table, err := redirection(ResolverAddr.Addr()).Hold(); err == nil {
				defer table.Close()
			}
			files, err := open()
			if err != nil {
				return err
			}
			defer sys.CloseFiles(files)
			udp, err := net.FilePacketConn(files[0])
			if err != nil {
				return err
			}
			at = udp.LocalAddr().(*net.UDPAddr).AddrPort()
			return udp.Close()
		})
		if err != nil || at != ResolverAddr {
			t.Errorf("%s: the socket is at %s; %v", name, at, err)
		}
	}
}
