package image

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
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
	if !found && !config.InsecureSkipVerify {
		return base, nil
	}
	own := base.Clone()
	own.TLSClientConfig = config
	return own, nil
}

// readCertificates adds a directory's certificates to a configuration. As in Docker, *.crt are
// those of CAs, beside the machine's, and *.cert and *.key are those of the user.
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
		if config.RootCAs, err = x509.SystemCertPool(); err != nil {
			return err
		}
	}
	if !config.RootCAs.AppendCertsFromPEM(b) {
		return errors.New("it has no certificate in PEM format")
	}
	return nil
}
