package attach

import (
	"errors"

	"github.com/moby/sys/mountinfo"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/internal/netdev"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// resolvPath is the file from which the C library reads the name servers.
const resolvPath = "/etc/resolv.conf"

// ErrOthersNames is returned by OwnNames if other programs of the machine use the file.
var ErrOthersNames = errors.New(resolvPath + " is shared with the host, so ovnd does not change it")

// OwnNames opens a resolver's sockets in this process's network namespace, and replaces
// /etc/resolv.conf by conf, the file for a sandbox, with the address of these sockets. See
// sandbox.OwnNames.
func OwnNames(conf []byte) (r *netdev.Resolver, restore func(), err error) {
	mounts, err := mountinfo.GetMounts(mountinfo.SingleEntryFilter(resolvPath))
	if err != nil {
		return nil, nil, err
	}
	if len(mounts) == 0 {
		return nil, nil, ErrOthersNames
	}
	return ownNamesAt(conf, resolvPath)
}

func ownNamesAt(conf []byte, path string) (*netdev.Resolver, func(), error) {
	f, sockets, err := attachResolver(&model.Spec{ResolvConf: conf}, path)
	if err != nil {
		return nil, nil, err
	}
	if err := f.replace(); err != nil {
		sys.CloseFiles(sockets)
		return nil, nil, err
	}
	restore := func() {
		f.restore()
		sys.CloseFiles(sockets[protocol.ResolverSockets:])
	}
	return &netdev.Resolver{UDP: sockets[0], TCP: sockets[1]}, restore, nil
}

// OriginalResolv returns the original of a resolv.conf that OwnNames or Attach
// replaced, and other files unchanged.
func OriginalResolv(file []byte) []byte { return UnmarkResolv(file) }
