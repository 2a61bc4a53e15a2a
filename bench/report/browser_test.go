package report

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"go.uber.org/goleak"

	"github.com/ovnd/ovnd/internal/lab"
)

// A browser shows one page and records the page's errors and requests.
type browser struct {
	ctx context.Context

	mu         sync.Mutex
	complaints []string
	requests   []string
}

func newBrowser(t *testing.T) *browser {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	options := append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.ExecPath(lab.Program(t, lab.Browsers...)),
		chromedp.NoSandbox, // its own sandbox does not work in many containers, and we wrote the page
		chromedp.WindowSize(1000, 800),
	)
	ctx, cancel = chromedp.NewExecAllocator(ctx, options...)
	t.Cleanup(cancel)
	b := new(browser)
	b.ctx, cancel = chromedp.NewContext(ctx, chromedp.WithListener(b.record))
	t.Cleanup(cancel)
	call(t, b, network.Enable, network.EnableParams{})
	return b
}

// record records an event. It is called before the command that caused the event
// returns.
func (b *browser) record(event any) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch e := event.(type) {
	case *runtime.EventConsoleAPICalled:
		b.complaints = append(b.complaints, fmt.Sprintf("console.%s", e.Type))
	case *runtime.EventExceptionThrown:
		b.complaints = append(b.complaints, e.ExceptionDetails.Text)
	case *log.EventEntryAdded:
		b.complaints = append(b.complaints, e.Entry.Text)
	case *network.EventRequestWillBeSent:
		b.requests = append(b.requests, e.Request.URL)
	}
}

func call[P, R any](t *testing.T, b *browser, command cdp.Command[P, R], params P) {
	t.Helper()
	if _, err := chromedp.Call(b.ctx, command, params); err != nil {
		t.Fatal(err)
	}
}

func run[T any](t *testing.T, b *browser, action chromedp.Action[T]) T {
	t.Helper()
	got, err := chromedp.Run(b.ctx, action)
	if err != nil {
		t.Fatal(err)
	}
	return got
}

// recorded returns the errors and the requests of the page, except those for itself
// and for data in it.
func (b *browser) recorded(page string) (complaints, requests []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, url := range b.requests {
		if url != page && !strings.HasPrefix(url, "data:") {
			requests = append(requests, url)
		}
	}
	return b.complaints, requests
}

// pageFile writes a page to a file and returns its URL.
func pageFile(t *testing.T, content []byte) (url string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "report.html")
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	return "file://" + path
}

// visible reports for each plot whether it has a size and shows bars, lines or
// dots, and text, within its frame.
const visible = `Array.from(document.querySelectorAll("svg[role=img]")).map(svg => {
  const frame = svg.getBoundingClientRect();
  const inside = e => { const r = e.getBoundingClientRect(); return r.left >= frame.left - 1 && r.right <= frame.right + 1; };
  const texts = Array.from(svg.querySelectorAll("text"));
  return frame.width > 300 && frame.height > 100 && svg.querySelectorAll("path").length > 3 &&
    texts.length > 3 && texts.every(inside);
})`

func TestPageInABrowser(t *testing.T) {
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent())
	t.Run("opened", func(t *testing.T) {
		b := newBrowser(t)
		var content bytes.Buffer
		if err := example().WriteHTML(&content, faster()); err != nil {
			t.Fatal(err)
		}
		page := pageFile(t, content.Bytes())
		run(t, b, chromedp.Navigate(page))
		shown := run(t, b, chromedp.Evaluate[[]bool](visible))
		if want := len(allFigures(example())); len(shown) != want {
			t.Errorf("%d plots, want %d", len(shown), want)
		}
		for i, ok := range shown {
			if !ok {
				t.Errorf("plot %d is empty or exceeds its frame", i)
			}
		}
		if title := run(t, b, chromedp.Title()); !strings.Contains(title, "2026-11-23") {
			t.Errorf("unexpected title %q", title)
		}
		run(t, b, chromedp.EmulateViewport(360, 640))
		if wide := run(t, b, chromedp.Evaluate[int](`document.documentElement.scrollWidth`)); wide > 360 {
			t.Errorf("the page is too wide for a phone: %d pixels", wide)
		}
		b.checkThemes(t)
		if complaints, requests := b.recorded(page); len(complaints)+len(requests) != 0 {
			t.Errorf("page has errors %q and requests %q, want none", complaints, requests)
		}
	})
	t.Run("broken", func(t *testing.T) {
		b := newBrowser(t)
		page := pageFile(t, []byte(`<script>console.warn("a"); absent()</script><img src="absent.png">`))
		run(t, b, chromedp.Navigate(page))
		complaints, requests := b.recorded(page)
		if len(complaints) < 3 || len(requests) != 1 {
			t.Errorf("page with three errors, one of them a request: recorded errors %q and requests %q", complaints, requests)
		}
	})
}

// contrast returns the lowest contrast of any text on the page, including plots
// (WCAG 2.2, success criterion 1.4.3, requires 4.5).
const contrast = `(() => {
  const channel = v => { v /= 255; return v <= 0.04045 ? v / 12.92 : ((v + 0.055) / 1.055) ** 2.4; };
  const luminance = c => { const [r, g, b] = c.match(/[\d.]+/g).map(Number); return 0.2126 * channel(r) + 0.7152 * channel(g) + 0.0722 * channel(b); };
  const paper = luminance(getComputedStyle(document.body).backgroundColor);
  const of = c => { const l = luminance(c); return (Math.max(l, paper) + 0.05) / (Math.min(l, paper) + 0.05); };
  const html = Array.from(document.querySelectorAll("h1,p,li,a,td,th,caption,dt,.range")).map(e => of(getComputedStyle(e).color));
  const svg = Array.from(document.querySelectorAll("svg text")).map(e => of(getComputedStyle(e).fill));
  return Math.min(...html, ...svg);
})()`

func (b *browser) checkThemes(t *testing.T) {
	t.Helper()
	papers := make(map[string]string)
	for _, theme := range []string{"light", "dark"} {
		call(t, b, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
			Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: theme}},
		})
		least := run(t, b, chromedp.Evaluate[float64](contrast))
		if least < 4.5 {
			t.Errorf("%s: lowest contrast of a text is %.1f, want 4.5", theme, least)
		}
		papers[theme] = run(t, b, chromedp.Evaluate[string](`getComputedStyle(document.body).backgroundColor`))
	}
	if papers["light"] == papers["dark"] {
		t.Errorf("light and dark pages have the same background: %v", papers)
	}
}
