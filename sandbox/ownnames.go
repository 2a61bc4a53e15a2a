package sandbox

import (
	"errors"

	"github.com/moby/sys/mountinfo"
)

// resolvPath is the file from which the C library reads the name servers.
const resolvPath = "/etc/resolv.conf"

// ErrOthersNames is returned by OwnNames if other programs of the machine use the file.
var ErrOthersNames = errors.New(resolvPath + " is no mount of its own, as containers have it: it is the machine's, and stays as it is")

// OwnNames opens a resolver's sockets in this process's network namespace, and replaces
// /etc/resolv.conf by conf, the file for a sandbox, with the address of these sockets.
// It is for containers that share the namespace and the file. restore restores the
// original; the caller closes the sockets. OwnNames does not change the machine's own
// file, but returns ErrOthersNames.
func OwnNames(conf []byte) (r *Resolver, restore func(), err error) {
	mounts, err := mountinfo.GetMounts(mountinfo.SingleEntryFilter(resolvPath))
	if err != nil {
		return nil, nil, err
	}
	if len(mounts) == 0 {
		return nil, nil, ErrOthersNames
	}
	return ownNamesAt(conf, resolvPath)
}

func ownNamesAt(conf []byte, path string) (*Resolver, func(), error) {
	f, sockets, err := attachResolver(&Spec{ResolvConf: conf}, path)
	if err != nil {
		return nil, nil, err
	}
	if err := f.replace(); err != nil {
		closeFiles(sockets)
		return nil, nil, err
	}
	return &Resolver{UDP: sockets[0], TCP: sockets[1]}, f.restore, nil
}

// OriginalResolv returns the original of a resolv.conf that OwnNames or Attach
// replaced, and other files unchanged.
func OriginalResolv(file []byte) []byte { return unmarkResolv(file) }
