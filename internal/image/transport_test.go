package image

import (
	"context"
	"encoding/pem"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestUnusualRegistries pulls from registries with answers that the registry library does
// not accept, and asks them for a digest.
func TestUnusualRegistries(t *testing.T) {
	storage := httptest.NewUnstartedServer(nil)
	ln, err := net.Listen("tcp", "127.0.0.2:0")
	if err != nil {
		t.Fatal(err)
	}
	storage.Listener = ln
	for name, answer := range map[string]func(w http.ResponseWriter, r *http.Request) bool{
		"no HEAD": func(w http.ResponseWriter, r *http.Request) bool {
			if r.Method == http.MethodHead {
				w.WriteHeader(http.StatusMethodNotAllowed)
			}
			return r.Method == http.MethodHead
		},
		"no digest": func(w http.ResponseWriter, r *http.Request) bool {
			if r.Method == http.MethodHead {
				w.Header().Set("Content-Type", "application/json")
			}
			return r.Method == http.MethodHead
		},
		"storage server": func(w http.ResponseWriter, r *http.Request) bool {
			if r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/blobs/") && r.Host != ln.Addr().String() {
				http.Redirect(w, r, "http://"+ln.Addr().String()+r.URL.Path, http.StatusTemporaryRedirect)
				return true
			}
			return false
		},
	} {
		r := newRegistry(t)
		ref := r.push(t, "app:1", build(t, PullOptions{}.arch(), layer(t, file{name: "a", text: "a"})))
		r.answer(answer)
		if name == "storage server" {
			storage.Config.Handler = r.Config.Handler
			storage.Start()
			defer storage.Close()
		}
		s := open(t)
		found, err := s.Resolve(t.Context(), ref, PullOptions{})
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if img, err := s.Pull(t.Context(), ref, PullOptions{}); err != nil || img.Digest() != found.Digest {
			t.Errorf("%s: pulled %+v, %v; want %s", name, img, err, found.Digest)
		}
	}
}

// TestPrivateCA: a registry with a certificate of a private CA works after its user has put
// that where Docker reads it, or has declared the registry insecure.
func TestPrivateCA(t *testing.T) {
	r := newRegistry(t)
	r.push(t, "app:1", build(t, PullOptions{}.arch(), layer(t, file{name: "a", text: "a"})))
	secure := httptest.NewTLSServer(r.Config.Handler)
	defer secure.Close()
	config := t.TempDir()
	t.Setenv("XDG_CONFIG_HOME", config)
	const host = "example.com:5000" // which the test's certificate has
	use := func(insecure ...string) error {
		s := open(t)
		s.registries.Insecure = insecure
		s.transport = &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", secure.Listener.Addr().String())
		}}
		_, err := s.Pull(t.Context(), host+"/app:1", PullOptions{})
		return err
	}
	path := filepath.Join(config, "docker/certs.d", host, "ca.crt")
	if err := use(); err == nil || !strings.Contains(err.Error(), path) {
		t.Errorf("an unknown CA: %v, want %s in it", err, path)
	}
	if err := use(host); err != nil {
		t.Errorf("an insecure registry: %v", err)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := use(); err != nil {
		t.Errorf("with the CA's certificate: %v", err)
	}
}
