package cluster

import (
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
)

// If the clocks of a whole swarm are slow, a worker replaces a certificate that is not valid yet by one that has
// expired when they are set. So it keeps the first as a spare, and needs no join token then.

const (
	// spareFile has a certificate and its key, in PEM. The number is the end of the certificate in Unix time.
	spareFile = "certificates/spare-%012d.pem"
	maxSpares = 4
)

// spares returns the paths of the spare certificates, the one that ends first at the front.
func (d *stateDir) spares() []string {
	names, _ := fs.Glob(os.DirFS(d.path), "certificates/spare-*.pem") // the pattern is valid
	for i, name := range names {
		names[i] = d.file(name)
	}
	return names
}

// keepSpare copies a worker's certificate and key if these are not valid yet.
func (d *stateDir) keepSpare() error {
	cert, key, err := d.nodeKeys().Read()
	v := validityOf(cert)
	if err != nil || !time.Now().Before(v.from) {
		return err
	}
	if old := d.spares(); len(old) >= maxSpares {
		err = os.Remove(old[0])
	}
	return errors.Join(err, atomicfile.WriteSynced(d.file(fmt.Sprintf(spareFile, v.until.Unix())), slices.Concat(cert, key)))
}

// useSpare makes a spare certificate the node's own, and reports whether one is valid now.
func (d *stateDir) useSpare() bool {
	for _, path := range d.spares() {
		both, _ := os.ReadFile(path) // then it has no key
		cert, key := splitKey(both)
		if key == nil || validityOf(cert).excludes(time.Now()) {
			continue
		}
		if d.nodeKeys().Write(cert, key, nil) == nil {
			_ = os.Remove(path) // a second copy does no harm
			return true
		}
	}
	return false
}

// splitKey separates the PEM blocks of certificates from that of a key.
func splitKey(both []byte) (certs, key []byte) {
	for block, rest := pem.Decode(both); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			certs = append(certs, pem.EncodeToMemory(block)...)
		} else {
			key = pem.EncodeToMemory(block)
		}
	}
	return certs, key
}
