package envproxy

import (
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
)

// This file reloads the system's CA certificates when they change. Package x509 reads them only once per process, but a
// node runs for weeks, and a company's CA may be installed or withdrawn meanwhile.

// These are the paths that Linux distributions use, as package x509 lists them. Only the first bundle that exists counts.
var (
	bundles = []string{
		"/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem",
		"/etc/pki/tls/cacert.pem", "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", "/etc/ssl/cert.pem",
	}
	directories = []string{"/etc/ssl/certs", "/etc/pki/tls/certs"}
)

var last struct {
	mu      sync.Mutex
	version string // of the files from which pool was read
	pool    *x509.CertPool
}

// SystemRoots returns the CAs for tls.Config.RootCAs. It returns the same pool until a file changes, so the caller must
// not change it. Nil leaves the choice to package tls: macOS and Windows verify certificates themselves, and a
// system may have no files.
func SystemRoots() *x509.CertPool {
	if runtime.GOOS != "linux" {
		return nil
	}
	files := certificateFiles()
	var version strings.Builder
	for _, file := range files {
		if info, err := os.Stat(file); err == nil {
			fmt.Fprintln(&version, file, info.Size(), info.ModTime().UnixNano())
		}
	}
	last.mu.Lock()
	defer last.mu.Unlock()
	if version.String() != last.version {
		last.version, last.pool = version.String(), read(files)
	}
	return last.pool
}

// certificateFiles returns the bundle and the files of the directories. SSL_CERT_FILE and SSL_CERT_DIR replace them.
func certificateFiles() (files []string) {
	exists := func(file string) bool { _, err := os.Stat(file); return err == nil }
	if file := os.Getenv("SSL_CERT_FILE"); file != "" {
		files = append(files, file)
	} else if i := slices.IndexFunc(bundles, exists); i >= 0 {
		files = append(files, bundles[i])
	}
	dirs := directories
	if list := os.Getenv("SSL_CERT_DIR"); list != "" {
		dirs = filepath.SplitList(list)
	}
	for _, dir := range dirs {
		entries, _ := os.ReadDir(dir) // most of the directories do not exist on a given system
		for _, e := range entries {
			files = append(files, filepath.Join(dir, e.Name()))
		}
	}
	return files
}

func read(files []string) *x509.CertPool {
	pool, found := x509.NewCertPool(), false
	for _, file := range files {
		text, _ := os.ReadFile(file) // it fails for a subdirectory, or a link to a removed certificate
		found = pool.AppendCertsFromPEM(text) || found
	}
	if !found {
		return nil
	}
	return pool
}
