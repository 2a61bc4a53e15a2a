package image

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
)

func TestParseRegistries(t *testing.T) {
	r, err := ParseRegistries([]string{"https://mirror.test/hub/", "http://127.0.0.1:5000", "mirror.test:443", "http://192.0.2.7:5000"}, []string{"registry.test:5000", "plain.test", "192.0.2.0/24"})
	if want := []string{"mirror.test/hub", "127.0.0.1:5000", "mirror.test:443", "192.0.2.7:5000"}; err != nil || !slices.Equal(r.Mirrors, want) {
		t.Errorf("mirrors %q, %v, want %q", r.Mirrors, err, want)
	}
	for host, want := range map[string]bool{
		"127.0.0.1:5000": true, "localhost:1": true, "[::1]:5000": true, "registry.test:5000": true, "plain.test:80": true, "192.0.2.9:5000": true,
		"registry.test": false, "registry.test:443": false, "192.0.3.9:5000": false, "docker.io": false,
	} {
		if got := r.allowsClear(host); got != want {
			t.Errorf("%s without TLS: %v", host, got)
		}
	}
	for _, bad := range []string{"http://mirror.test", "ftp://mirror.test", "https://", "no host", "mirror"} {
		if r, err := ParseRegistries([]string{bad}, nil); err == nil {
			t.Errorf("mirror %q is accepted: %+v", bad, r)
		}
	}
	if _, err := ParseRegistries(nil, []string{"http://registry.test"}); err == nil {
		t.Error("an insecure registry by its URL is accepted")
	}
}

// A mirror is tried first, without the credentials for Docker Hub.
func TestMirror(t *testing.T) {
	mirror := newRegistry(t)
	mirror.push(t, "library/redis:7", build(t, PullOptions{}.arch(), layer(t, file{name: "a", text: "a"})))
	var leaked string
	mirror.answer(func(_ http.ResponseWriter, r *http.Request) bool {
		leaked += r.Header.Get("Authorization")
		return false
	})
	s := open(t)
	s.registries.Mirrors = []string{mirror.host}
	img, err := s.Pull(t.Context(), "redis:7", PullOptions{Auth: basicAuth("me", "secret")})
	if err != nil || !slices.Equal(img.Names, []string{"docker.io/library/redis:7"}) {
		t.Fatalf("%+v, %v", img, err)
	}
	if leaked != "" {
		t.Errorf("the mirror gets %q", leaked)
	}
}

// One request answers for both digest and platforms.
func TestResolvePlatforms(t *testing.T) {
	r, s := newRegistry(t), open(t)
	img := build(t, "riscv64", layer(t, file{name: "a", text: "a"}))
	ref := r.push(t, "app:1", img)
	manifests := 0
	r.answer(func(_ http.ResponseWriter, req *http.Request) bool {
		if strings.Contains(req.URL.Path, "/manifests/") {
			manifests++
		}
		return false
	})
	found, err := s.Resolve(t.Context(), ref, PullOptions{Platforms: true})
	digest, _ := img.Digest()
	if err != nil || found.Digest != digest.String() || len(found.Platforms) != 1 || found.Platforms[0].Architecture != "riscv64" {
		t.Errorf("%+v, %v; want %s", found, err, digest)
	}
	if manifests != 1 {
		t.Errorf("%d requests for manifests", manifests)
	}
}

// A registry that accepts no connections delays callers with an alternative only
// briefly, and later not at all.
func TestResolveSoon(t *testing.T) {
	r, s := newRegistry(t), open(t)
	ref := r.push(t, "app:1", build(t, PullOptions{}.arch(), layer(t, file{name: "a", text: "a"})))
	if d, err := s.ResolveSoon(t.Context(), ref, PullOptions{}); err != nil || !strings.HasPrefix(d.Digest, "sha256:") {
		t.Errorf("%s: %q, %v", ref, d, err)
	}
	if _, err := s.ResolveSoon(t.Context(), r.host+"/nothing", PullOptions{}); err == nil || errors.Is(err, ErrUnreachable) {
		t.Errorf("an image that the registry lacks: %v", err)
	}
	s.transport.(*http.Transport).DialContext = func(context.Context, string, string) (net.Conn, error) {
		<-t.Context().Done() // ResolveSoon must not wait for this
		return nil, errors.New("no answer")
	}
	const gone = "127.0.0.1:1/app" // never dialled
	if _, err := s.ResolveSoon(t.Context(), gone, PullOptions{}); !errors.Is(err, ErrUnreachable) {
		t.Errorf("a registry without an answer: %v", err)
	}
	// Only a request that is not even tried has no cause besides ErrUnreachable.
	if _, err := s.ResolveSoon(t.Context(), gone, PullOptions{}); !errors.Is(err, ErrUnreachable) || strings.Contains(err.Error(), "no connection within") {
		t.Errorf("the same registry again: %v, want no new attempt", err)
	}
}

// Other nodes return the digest that they have for a name.
func TestAskPeers(t *testing.T) {
	r := newRegistry(t)
	var peers []Peer
	var want []string
	for _, text := range []string{"old", "new"} {
		s := open(t)
		img := pull(t, s, r.push(t, "app:"+text, build(t, PullOptions{}.arch(), layer(t, file{name: "a", text: text}))))
		if err := s.Tag(img.ID, "team/app"); err != nil {
			t.Fatal(err)
		}
		node := httptest.NewTLSServer(s.Handler())
		defer node.Close()
		peers = append(peers, Peer{Host: node.Listener.Addr().String(), Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}) //nolint:gosec // the test's own server
		want = append([]string{img.Digest()}, want...)
	}
	peers = append(peers, Peer{Host: "127.0.0.1:1", Transport: &http.Transport{}})
	var got []string
	for _, known := range AskPeers(t.Context(), "team/app", peers) {
		got = append(got, known.Digest)
		if known.Response.TLS == nil {
			t.Error("the answer has no certificate")
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("the nodes know %q, want %q", got, want)
	}
	if known := AskPeers(t.Context(), "team/other", peers); len(known) != 0 {
		t.Errorf("they know an image that they lack: %+v", known)
	}
}
