package image

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

func respond(code int, header ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		if len(header) > 0 {
			w.Header().Set(header[0], header[1])
		}
		w.WriteHeader(code)
	}
}

func reset(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

func stall(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }

// inBody sends a header, and fails in the body.
func inBody(fail http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.(http.Flusher).Flush()
		fail(w, r)
	}
}

// failing returns a registry with tokens that fails at one stage, for a number of requests.
func (i testImage) failing(stage string, times int32, fail http.HandlerFunc) http.HandlerFunc {
	var failed atomic.Int32
	return func(w http.ResponseWriter, r *http.Request) {
		if i.stage(r) == stage && failed.Add(1) <= times {
			fail(w, r)
		} else {
			withTokens(i.Config.Handler)(w, r)
		}
	}
}

// TestTransientErrors: a pull outlasts each kind of trouble at each stage, and shows that it tries again.
func TestTransientErrors(t *testing.T) {
	img := newTestImage(t)
	for name, fail := range map[string]http.HandlerFunc{
		"408": respond(408), "429": respond(429), "502": respond(502),
		"reset": reset, "stall": stall, "reset in the body": inBody(reset), "stall in the body": inBody(stall),
	} {
		for i, stage := range []string{"ping", "token", "manifest", "config", "layer"} {
			times, shown := int32(3), true
			if stage == "ping" && name[0] > '9' { // the registry has never answered
				times, shown = 1, false
			}
			if stage == "ping" && strings.HasSuffix(name, "body") {
				continue // a ping has no body that matters
			}
			onNetwork(t, name+" at "+stage, (i+len(name))%2 == 0, img.failing(stage, times, fail), func(t *testing.T, n *testNetwork) {
				if err := n.pull(t.Context(), testRef); err != nil {
					t.Fatal(err)
				}
				if n.hasShown("Retrying in 1 second") != shown || n.hasShown("retrying in 1 second") != shown {
					t.Errorf("progress %q; want a retry in steps and summary: %v", n.statuses, shown)
				}
			})
		}
	}
}

// TestRetryLimits: how long a pull takes to fail, and what it says then.
func TestRetryLimits(t *testing.T) {
	img := newTestImage(t)
	for _, c := range []struct {
		stage, want string
		fail        http.HandlerFunc
		seconds     float64
	}{
		{"manifest", "docker login", respond(401), 0},
		{"token", "docker login", respond(403), 0},
		{"manifest", "check name and tag", respond(404), 0},
		{"layer", "404", respond(404), 0},
		{"manifest", "limits how often", respond(429, "Retry-After", "3600"), 0},
		{"manifest", "limits how often", respond(429), 60},
		{"layer", "try again later", respond(503), 60},
		{"layer", "no data", inBody(stall), 150},
		{"ping", "EOF", reset, 3},
	} {
		onNetwork(t, c.want+" at "+c.stage, false, img.failing(c.stage, 1000, c.fail), func(t *testing.T, n *testNetwork) {
			began := time.Now()
			err := n.pull(t.Context(), testRef)
			if took := time.Since(began).Seconds(); err == nil || !strings.Contains(err.Error(), c.want) || took < c.seconds || took > c.seconds*1.1 {
				t.Errorf("after %v s: %v; want the error after %v s", took, err, c.seconds)
			}
			if images, err := n.List(); err != nil || len(images) > 0 {
				t.Errorf("the failed pull leaves %v, %v", images, err)
			}
		})
	}
}

// TestUnreachableHosts: only a registry that has answered is worth waiting for.
func TestUnreachableHosts(t *testing.T) {
	img := newTestImage(t)
	noHost := &net.DNSError{Err: "no such host", IsNotFound: true}
	for _, c := range []struct {
		host    string
		err     error
		isRetry bool
	}{
		{"registry.test", syscall.ECONNREFUSED, false},
		{"registry.test", os.ErrDeadlineExceeded, false},
		{"registry.test", noHost, false},
		{"tokens.test", noHost, false},
		{"tokens.test", syscall.ECONNREFUSED, true},
	} {
		onNetwork(t, fmt.Sprint(c.host, " ", c.err), false, withTokens(img.Config.Handler), func(t *testing.T, n *testNetwork) {
			n.failDials(c.host, c.err)
			defer time.AfterFunc(time.Millisecond, func() { n.failDials("", nil) }).Stop()
			if _, err := n.Resolve(t.Context(), testRef, PullOptions{}); errors.Is(err, ErrUnreachable) == c.isRetry {
				t.Errorf("error %v; want a retry: %v", err, c.isRetry)
			}
		})
	}
}

func TestRetryAfter(t *testing.T) {
	img := newTestImage(t)
	byDate := func(w http.ResponseWriter, _ *http.Request) { // with a wrong clock
		w.Header().Set("Date", "Mon, 01 Jan 1990 00:00:00 GMT")
		w.Header().Set("Retry-After", "Mon, 01 Jan 1990 00:00:20 GMT")
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	for name, fail := range map[string]http.HandlerFunc{"seconds": respond(429, "Retry-After", "20"), "date": byDate} {
		onNetwork(t, name, false, img.failing("layer", 4, fail), func(t *testing.T, n *testNetwork) {
			began := time.Now()
			if err := n.pull(t.Context(), testRef); err != nil || time.Since(began) != 80*time.Second || !n.hasShown("Retrying in 20 seconds") {
				t.Errorf("after %v: %v, progress %q", time.Since(began), err, n.statuses)
			}
		})
	}
}

// TestResolveRetries: a lookup outlasts trouble, and returns the registry's answer before its deadline.
func TestResolveRetries(t *testing.T) {
	img := newTestImage(t)
	for times, want := range map[int32]bool{4: true, 1000: false} {
		onNetwork(t, fmt.Sprint(times), false, img.failing("manifest", times, respond(429)), func(t *testing.T, n *testNetwork) {
			ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
			defer cancel()
			if _, err := n.Resolve(ctx, testRef, PullOptions{}); (err == nil) != want || err != nil && !IsTemporary(err) {
				t.Errorf("error %v; want success: %v", err, want)
			}
		})
	}
}

// TestBrokenMirror: a pull soon goes on to Docker Hub.
func TestBrokenMirror(t *testing.T) {
	img := newTestImage(t)
	img.push(t, "library/app:1", img.Image)
	for _, broken := range []string{"ping", "layer"} {
		onNetwork(t, broken, false, func(w http.ResponseWriter, r *http.Request) {
			if r.Host == "mirror.test" && img.stage(r) == broken {
				w.WriteHeader(http.StatusServiceUnavailable)
			} else {
				img.Config.Handler.ServeHTTP(w, r)
			}
		}, func(t *testing.T, n *testNetwork) {
			n.registries.Mirrors = []string{"mirror.test"}
			began := time.Now()
			if err := n.pull(t.Context(), "app:1"); err != nil || time.Since(began) > 3*shortRetries.duration {
				t.Errorf("after %v: %v", time.Since(began), err)
			}
		})
	}
}

// TestInterruptedLayer: a download goes on where it stopped, on a new connection.
func TestInterruptedLayer(t *testing.T) {
	img := newTestImage(t)
	restart := func(err error) func(*testNetwork) {
		return func(n *testNetwork) {
			n.failDials("", err)
			n.closeConns()
			time.AfterFunc(50*time.Second, func() { n.failDials("", nil) })
		}
	}
	for name, interrupt := range map[string]func(*testNetwork){
		"restart":         restart(syscall.ECONNREFUSED),
		"name is gone":    restart(&net.DNSError{IsNotFound: true}),
		"dead connection": func(n *testNetwork) { n.eachConn(func(c *silentConn) { c.forgotten.Store(true) }) },
	} {
		for _, http2 := range []bool{false, true} {
			var resumed atomic.Value
			onNetwork(t, fmt.Sprint(name, " HTTP/2=", http2), http2, func(w http.ResponseWriter, r *http.Request) {
				switch {
				case img.stage(r) != "layer":
					img.Config.Handler.ServeHTTP(w, r)
				case (r.ProtoMajor == 2) != http2:
					w.WriteHeader(http.StatusHTTPVersionNotSupported)
				case r.Header.Get("Range") == "":
					_, _ = w.Write(img.archive[:5000])
					inBody(stall)(w, r)
				default:
					resumed.Store(r.Header.Get("Range"))
					http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(img.archive))
				}
			}, func(t *testing.T, n *testNetwork) {
				time.AfterFunc(time.Second, func() { interrupt(n) })
				began := time.Now()
				if err := n.pull(t.Context(), testRef); err != nil || resumed.Load() != "bytes=5000-" || time.Since(began) > time.Minute {
					t.Errorf("after %v: %v, resumed with %v", time.Since(began), err, resumed.Load())
				}
			})
		}
	}
}

// TestUnusableStart: a download begins anew if it cannot use the part that it has.
func TestUnusableStart(t *testing.T) {
	img := newTestImage(t)
	for name, c := range map[string]struct {
		start  []byte
		ranged http.HandlerFunc
	}{
		"range refused": {img.archive[:9], respond(http.StatusRequestedRangeNotSatisfiable)},
		"range ignored": {img.archive[:9], func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(img.archive) }},
		"another range": {img.archive[:9], func(w http.ResponseWriter, r *http.Request) {
			r.Header.Set("Range", "bytes=0-")
			http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(img.archive))
		}},
		"damaged start": {[]byte("damaged"), func(w http.ResponseWriter, r *http.Request) {
			http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(img.archive))
		}},
	} {
		onNetwork(t, name, false, img.failing("layer", 1, c.ranged), func(t *testing.T, n *testNetwork) {
			if err := os.WriteFile(n.path(dirIngest, digestOf(img.archive).Hex), c.start, 0o600); err != nil {
				t.Fatal(err)
			}
			if err := n.pull(t.Context(), testRef); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestPushRetries: a push outlasts trouble with each of its requests.
func TestPushRetries(t *testing.T) {
	img := newTestImage(t)
	expired := func(w http.ResponseWriter, _ *http.Request) { challenge(w) }
	for name, fail := range map[string]http.HandlerFunc{"503": respond(503), "reset": reset, "stall": stall, "expired token": expired} {
		for _, request := range []string{"POST /v2/copy/blobs", "PATCH /v2/copy/blobs", "PUT /v2/copy/blobs", "PUT /v2/copy/manifests"} {
			target := newRegistry(t)
			var failed atomic.Bool
			onNetwork(t, name+" at "+request, false, func(w http.ResponseWriter, r *http.Request) {
				switch {
				case r.Host == "registry.test":
					img.Config.Handler.ServeHTTP(w, r)
				case strings.HasPrefix(r.Method+" "+r.URL.Path, request) && !failed.Swap(true):
					_, _ = io.Copy(io.Discard, r.Body)
					fail(w, r)
				default:
					withTokens(target.Config.Handler)(w, r)
				}
			}, func(t *testing.T, n *testNetwork) {
				const copied = "target.test/copy:1"
				if err := errors.Join(n.pull(t.Context(), testRef), n.Tag(testRef, copied)); err != nil {
					t.Fatal(err)
				}
				_, err := n.Push(t.Context(), copied, PushOptions{Auth: basicAuth("me", "secret"), Progress: func(p Progress) { n.record(p.Status) }})
				if err != nil || !failed.Load() || n.hasShown("Retrying in") == (name == "expired token") {
					t.Errorf("error %v, progress %q", err, n.statuses)
				}
			})
			pull(t, open(t), target.host+"/copy:1")
		}
	}
}
