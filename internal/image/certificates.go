package image

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/ovnd/ovnd/internal/host/envproxy"
)

// certificateDirs returns the directories in which Docker looks for certificates: of the
// machine, and of a user without root. Each has a directory HOST:PORT for a registry.
func certificateDirs() []string {
	dirs := []string{"/etc/docker/certs.d"}
	if config, err := os.UserConfigDir(); err == nil {
		dirs = append(dirs, filepath.Join(config, "docker/certs.d"))
	}
	return dirs
}

// certificateOf returns the file for the certificate of a registry's CA.
func certificateOf(host string) string {
	dirs := certificateDirs()
	return filepath.Join(dirs[len(dirs)-1], host, "ca.crt")
}

// transportTo returns the transport for a registry, with the certificates that the user has
// for it. An insecure registry may have any certificate.
func (s *Store) transportTo(host string) (http.RoundTripper, error) {
	base, ok := s.transport.(*http.Transport)
	if !ok {
		return s.transport, nil
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: s.registries.allowsClear(host)} //nolint:gosec // by the user's wish
	found := false
	for _, dir := range certificateDirs() {
		more, err := readCertificates(config, filepath.Join(dir, host))
		if err != nil {
			return nil, fmt.Errorf("certificates for registry %s: %w", host, err)
		}
		found = found || more
	}
	switch {
	case !found && !config.InsecureSkipVerify && s.registries.Transport != nil:
		return base, nil
	case !found && !config.InsecureSkipVerify:
		return s.trusting.current(base), nil
	case config.RootCAs == nil && !config.InsecureSkipVerify:
		config.RootCAs = envproxy.SystemRoots()
	}
	own := base.Clone()
	own.TLSClientConfig = config
	return own, nil
}

// A systemTransport trusts the system's CAs. Pulls share it, and its connections, until the CAs change.
type systemTransport struct {
	mu        sync.Mutex
	transport *http.Transport // nil before the first pull
}

// current returns a copy of base with the system's current CAs.
func (s *systemTransport) current(base *http.Transport) *http.Transport {
	roots := envproxy.SystemRoots()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.transport == nil || s.transport.TLSClientConfig.RootCAs != roots {
		s.transport = base.Clone() // the idle connections of the old one time out
		s.transport.TLSClientConfig = &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: roots}
	}
	return s.transport
}

// readCertificates adds a directory's certificates to a configuration. As in Docker, *.crt files add CAs to the machine's, and
// *.cert and *.key files are client certificates.
func readCertificates(config *tls.Config, dir string) (found bool, err error) {
	files, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	for _, f := range files {
		path := filepath.Join(dir, f.Name())
		switch filepath.Ext(path) {
		case ".crt":
			err = addAuthority(config, path)
		case ".cert":
			var own tls.Certificate
			own, err = tls.LoadX509KeyPair(path, strings.TrimSuffix(path, ".cert")+".key")
			config.Certificates = append(config.Certificates, own)
		default:
			continue
		}
		if err != nil {
			return false, fmt.Errorf("%s: %w", path, err)
		}
		found = true
	}
	return found, nil
}

func addAuthority(config *tls.Config, path string) error {
	b, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if config.RootCAs == nil {
		config.RootCAs = cmp.Or(envproxy.SystemRoots(), x509.NewCertPool()).Clone()
	}
	if !config.RootCAs.AppendCertsFromPEM(b) {
		return errors.New("it has no certificate in PEM format")
	}
	return nil
}
