package image

import (
	"net/http"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// TestSummary: pulls that share a download all say how far it is. Layers that the store has do
// not count.
func TestSummary(t *testing.T) {
	r, s := newRegistry(t), openEarly(t)
	base, top := layer(t, file{name: "base", text: noise(1_500_000)}), tarOf(t, file{name: "top", text: noise(2_500_000)})
	pull(t, s, r.push(t, "base:1", build(t, runtime.GOARCH, base)))
	ref := r.push(t, "app:1", build(t, runtime.GOARCH, base, static.NewLayer(top, types.OCIUncompressedLayer)))
	var told, pulls sync.WaitGroup
	told.Add(2)
	r.answer(func(w http.ResponseWriter, req *http.Request) bool {
		wanted := strings.HasSuffix(req.URL.Path, digestOf(top).Hex)
		if wanted {
			_, _ = w.Write(top[:1_200_000])
			told.Wait()
			_, _ = w.Write(top[1_200_000:])
		}
		return wanted
	})
	for range 2 {
		pulls.Go(func() {
			last, done := "", sync.OnceFunc(told.Done)
			_, err := s.Pull(t.Context(), ref, PullOptions{Summary: func(text string) {
				if last = text; strings.HasPrefix(text, "downloading: ") && !strings.HasSuffix(text, " of 3 MB") {
					t.Errorf("summary %q, want 3 MB in all", text)
				}
				if text == "downloading: 1 of 3 MB" || t.Failed() {
					done()
				}
			}})
			if done(); err != nil || last != Unpacking {
				t.Errorf("the last summary is %q, error %v", last, err)
			}
		})
	}
	pulls.Wait()
}
