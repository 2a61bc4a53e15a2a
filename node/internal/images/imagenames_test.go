package images

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/crypto/swarmtest"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/node/config"
)

// loopbackOnly is a transport that can only reach this machine's loopback addresses.
var loopbackOnly = &http.Transport{DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
	if to, err := netip.ParseAddrPort(addr); err != nil || !to.Addr().IsLoopback() {
		return nil, fmt.Errorf("%s is out of reach", addr)
	}
	return new(net.Dialer).DialContext(ctx, network, addr)
}}

// TestWhatNamesMean uses a mirror instead of Docker Hub, which cannot be reached.
func TestWhatNamesMean(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	bin := t.TempDir()
	t.Setenv("PATH", bin)
	for _, program := range []string{"web", "both", "whoami"} {
		if err := os.WriteFile(filepath.Join(bin, program), []byte("#!/bin/sh\n"), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	hub := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer hub.Close()
	host := strings.TrimPrefix(hub.URL, "http://")
	for _, repo := range []string{"library/both", "library/only", "team/app"} {
		ref, err := name.ParseReference(host + "/" + repo)
		if err != nil {
			t.Fatal(err)
		}
		img, err := random.Image(10, 1)
		if err != nil {
			t.Fatal(err)
		}
		if err := remote.Write(ref, img); err != nil {
			t.Fatal(err)
		}
	}
	open := func(order string, mirrors ...string) *Images {
		im, err := Open(&config.Config{Images: order, Registries: image.Registries{Mirrors: mirrors, Transport: loopbackOnly}, Log: slog.New(slog.DiscardHandler)}, testDirs(t))
		if err != nil {
			t.Fatal(err)
		}
		return im
	}
	const pinned = "@sha256:"
	old := "only:latest" + pinned + strings.Repeat("0", 64)
	online, offline := open("", host), open("")
	for _, tt := range []struct {
		im             *Images
		image, current string
		want, notice   string
	}{
		{online, "host:latest", "", "host:latest", ""},
		{online, "host/both:latest", "", "host/both:latest", ""},
		{online, "ovnd/whoami:latest", "", "ovnd/whoami:latest", ""},
		{online, "only:latest", "", "only:latest" + pinned, ""},
		{online, "team/app", "", "team/app:latest" + pinned, ""},
		{online, "both:latest", "", "both:latest" + pinned, "write host/both"},
		{online, "both", "host/both", "host/both", ""}, // deployed again
		{open(config.ProgramsFirst), "web:1", "", "host/web", ""},
		{offline, "both", "host/both", "host/both", ""},
		{open(config.ProgramsFirst, host), "both", "", "host/both", ""},
		{open(config.ProgramsFirst, host), "only", "", "only:latest" + pinned, ""},
		{offline, "only", old, old, ""},
		{offline, "traefik/whoami", "", "", ""},
	} {
		got, notice, err := tt.im.PinImage(t.Context(), spec.ImageRequest{Image: tt.image, Current: tt.current})
		if tt.want == "" {
			if !errors.Is(err, spec.ErrNoImage) || !strings.Contains(err.Error(), "ovnd image pull traefik/whoami") {
				t.Errorf("%s: %s, %v, want an error with its remedy", tt.image, got, err)
			}
			continue
		}
		if match := got == tt.want || strings.HasSuffix(tt.want, pinned) && strings.HasPrefix(got, tt.want); err != nil || !match {
			t.Errorf("%s: %s, %v, want %s", tt.image, got, err, tt.want)
		}
		if (notice == "") != (tt.notice == "") || !strings.Contains(notice, tt.notice) {
			t.Errorf("%s: notice %q, want %q", tt.image, notice, tt.notice)
		}
	}

	if got, _, err := offline.PinImage(t.Context(), spec.ImageRequest{Image: "nothing"}); !errors.Is(err, spec.ErrNoImage) || !strings.Contains(err.Error(), "write host/nothing") {
		t.Errorf("a mistyped name: %s, %v", got, err)
	}
	// An image on this node has priority over a program, even for a service that has
	// run the program.
	if _, err := online.Pull(context.Background(), "both", image.PullOptions{}); err != nil {
		t.Fatal(err)
	}
	if got, _, err := online.PinImage(t.Context(), spec.ImageRequest{Image: "both", Current: "host/both"}); err != nil || !strings.HasPrefix(got, "both:latest"+pinned) {
		t.Errorf("with the image here: %s, %v", got, err)
	}
	if _, err := Open(&config.Config{Images: "any"}, testDirs(t)); err == nil || !strings.Contains(err.Error(), config.ProgramsFirst) {
		t.Errorf("an unknown order: %v", err)
	}
}

// hubAnswers returns a transport on which Docker Hub answers with ping at /v2/, and with manifest otherwise. 0 is no answer.
func hubAnswers(t *testing.T, ping, manifest int) http.RoundTripper {
	hub := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v2/" {
			w.WriteHeader(ping)
		} else {
			w.WriteHeader(manifest)
		}
	}))
	t.Cleanup(hub.Close)
	return &http.Transport{
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, //nolint:gosec // the test's own server
		DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if ping != 0 && strings.HasSuffix(addr, "docker.io:443") {
				addr = hub.Listener.Addr().String()
			}
			return loopbackOnly.DialContext(ctx, network, addr)
		},
	}
}

// A name becomes a program only if it has no version, and each registry has said that it lacks the image.
func TestImageIsNotReplaced(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	bin := t.TempDir()
	t.Setenv("PATH", bin)
	if err := os.WriteFile(filepath.Join(bin, "web"), []byte("#!/bin/sh\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	mirror := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	t.Cleanup(mirror.Close)
	web, elsewhere := spec.ImageRequest{Image: "web"}, spec.ImageRequest{Image: "other", AllowUnknown: true}
	for name, tt := range map[string]struct {
		ping, manifest int
		mirrors        []string
		req            spec.ImageRequest
		want           string // empty: refused
	}{
		"not found":                   {200, 404, nil, web, "host/web"},
		"unknown to Docker Hub":       {200, 401, nil, web, "host/web"},
		"unknown to a mirror too":     {200, 404, []string{mirror.URL}, web, "host/web"},
		"for other nodes":             {200, 404, nil, elsewhere, "other"},
		"unreachable":                 {0, 0, nil, web, ""},
		"only a mirror answers":       {0, 0, []string{mirror.URL}, web, ""},
		"unreachable for other nodes": {0, 0, nil, elsewhere, ""},
		"busy":                        {200, 429, nil, web, ""},
		"blocked":                     {200, 403, nil, web, ""},
		"not a registry":              {404, 404, nil, web, ""},
		"a version":                   {200, 404, nil, spec.ImageRequest{Image: "web:1"}, ""},
		"a version after a program":   {0, 0, nil, spec.ImageRequest{Image: "web:1", Current: "host/web"}, ""},
	} {
		registries := image.Registries{Mirrors: tt.mirrors, Transport: hubAnswers(t, tt.ping, tt.manifest)}
		im, err := Open(&config.Config{Registries: registries, Log: slog.New(slog.DiscardHandler)}, testDirs(t))
		if err != nil {
			t.Fatal(err)
		}
		got, _, err := im.PinImage(t.Context(), tt.req)
		program, _, _ := strings.Cut(tt.req.Image, ":")
		isRefused := errors.Is(err, spec.ErrOnlyImage) && strings.Contains(err.Error(), "write host/"+program)
		if got != tt.want || isRefused != (tt.want == "") {
			t.Errorf("%s: %q, %v, want %q", name, got, err, tt.want)
		}
	}
}

// A worker runs no program in place of an image that Docker's manager has left without a digest.
func TestCheckProgram(t *testing.T) {
	for name, ok := range map[string]bool{"host/web:1": true, "host:latest": true, "/bin/sh": true, "web:latest": true, "web:1": false, "team/web": false} {
		if err := new(Images).CheckProgram(name); (err == nil) != ok || err != nil && !strings.Contains(err.Error(), "write host/web") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// otherNodes are nodes of the same swarm.
type otherNodes []image.Peer

func (o otherNodes) peers() []image.Peer { return o }

// otherNode returns a node that has an image with some names.
func otherNode(t *testing.T, cred crypto.Credentials, names ...string) image.Peer {
	t.Helper()
	store, err := image.Open(t.TempDir(), image.Registries{Transport: loopbackOnly})
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		var files bytes.Buffer
		_ = tar.NewWriter(&files).Close() // in memory
		config := &v1.ConfigFile{OS: "linux", Author: cred.NodeID}
		if _, err := store.AddLayer(t.Context(), nil, config, &files, name); err != nil {
			t.Fatal(err)
		}
	}
	srv := httptest.NewUnstartedServer(store.Handler())
	srv.TLS = &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{{Certificate: cred.Chain, PrivateKey: cred.Key}}}
	srv.StartTLS()
	t.Cleanup(srv.Close)
	return image.Peer{Host: "node-" + cred.NodeID + ".swarm:5000", Transport: &http.Transport{DialTLSContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true}}).DialContext(ctx, "tcp", srv.Listener.Addr().String()) //nolint:gosec // the test's own server
	}}}
}

// TestNamesOfOtherNodes: a manager may decide what a name means if the registry lacks the
// image or cannot be reached. A worker may not.
func TestNamesOfOtherNodes(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	t.Setenv("PATH", "")
	var status atomic.Int32
	registry := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v2/" {
			w.WriteHeader(int(status.Load()))
		}
	}))
	defer registry.Close()
	host := strings.TrimPrefix(registry.URL, "http://")
	ofManager, ofWorker := host+"/team/manager:1", host+"/team/worker:1"
	im, err := Open(&config.Config{Registries: image.Registries{Transport: loopbackOnly}, Log: slog.New(slog.DiscardHandler)}, testDirs(t))
	if err != nil {
		t.Fatal(err)
	}
	ca, err := swarmtest.New("testcluster")
	if err != nil {
		t.Fatal(err)
	}
	worker, err := ca.Worker("w1")
	if err != nil {
		t.Fatal(err)
	}
	manager, err := ca.Manager("m1")
	if err != nil {
		t.Fatal(err)
	}
	im.sharing = otherNodes{otherNode(t, worker, ofManager, ofWorker), otherNode(t, manager, ofManager)}
	pulls := func(name string) (img *image.Image, said string, err error) {
		img, err = im.Pull(t.Context(), name, image.PullOptions{Progress: func(p image.Progress) { said += p.Status + "\n" }})
		return img, said, err
	}
	status.Store(http.StatusForbidden)
	if _, _, err := pulls(ofManager); err == nil || !strings.Contains(err.Error(), "docker login") || !strings.Contains(err.Error(), "Manager m1") {
		t.Errorf("a registry that asks for a login: %v", err)
	}
	status.Store(http.StatusNotFound)
	if img, said, err := pulls(ofManager); err != nil || img.Config.Author != "m1" || !strings.Contains(said, "manager m1") {
		t.Errorf("the manager's image: %+v, %v, %s", img, err, said)
	}
	if _, _, err := pulls(ofWorker); err == nil {
		t.Error("a worker's image is pulled by its name")
	}
	_, _, err = im.PinImage(t.Context(), spec.ImageRequest{Image: ofWorker})
	if err == nil {
		t.Fatal("a service gets a worker's image by its name")
	}
	_, pinned, _ := strings.Cut(err.Error(), "Worker w1 has an image of that name. To use it: ")
	if img, _, err := pulls(pinned); err != nil || img.Config.Author != "w1" {
		t.Errorf("%q: %+v, %v", pinned, img, err)
	}
}

func testDirs(t *testing.T) *config.Folders {
	dir := t.TempDir()
	return &config.Folders{RunDir: dir, ImageDir: dir}
}

// A plain name is refused only if every other node says that it lacks the program.
func TestProgramOfOtherNodes(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	t.Setenv("PATH", t.TempDir())
	im, err := Open(&config.Config{Registries: image.Registries{Transport: hubAnswers(t, 200, 404)}, Log: slog.New(slog.DiscardHandler)}, testDirs(t))
	if err != nil {
		t.Fatal(err)
	}
	peer := func(h http.Handler) image.Peer {
		srv := httptest.NewTLSServer(h)
		t.Cleanup(srv.Close)
		return image.Peer{Host: srv.Listener.Addr().String(), Transport: srv.Client().Transport}
	}
	lacks, earlier := peer(im.handler()), peer(im.Handler())
	for _, tt := range []struct {
		name    string
		peers   otherNodes
		others  int
		refused bool
	}{
		{"all lack it", otherNodes{lacks, lacks}, 2, true},
		{"an earlier version cannot tell", otherNodes{lacks, earlier}, 2, false},
		{"a node cannot be asked", otherNodes{lacks}, 2, false},
	} {
		im.sharing = tt.peers
		_, _, err := im.PinImage(t.Context(), spec.ImageRequest{Image: "ngnix", OtherNodes: tt.others})
		if errors.Is(err, spec.ErrNoImage) != tt.refused {
			t.Errorf("%s: %v", tt.name, err)
		}
	}
}
