package ui

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A browser has one tab. The test fails if the page logs anything or throws.
type browser struct {
	t   *testing.T
	ctx context.Context
}

func newBrowser(t *testing.T) *browser {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	ctx, cancel = chromedp.NewExecAllocator(ctx, append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.ExecPath(lab.Program(t, lab.Browsers...)), chromedp.NoSandbox, chromedp.WindowSize(1200, 1000))...)
	t.Cleanup(cancel)
	complaints := make(chan string, 100)
	ctx, cancel = chromedp.NewContext(ctx, chromedp.WithListener(func(event any) {
		switch e := event.(type) {
		case *runtime.EventConsoleAPICalled:
			complaints <- "console." + string(e.Type)
		case *runtime.EventExceptionThrown:
			complaints <- e.ExceptionDetails.Text
		case *log.EventEntryAdded:
			complaints <- e.Entry.Text
		}
	}))
	t.Cleanup(cancel)
	t.Cleanup(func() {
		if len(complaints) > 0 {
			t.Errorf("the page complains: %s", <-complaints)
		}
	})
	return &browser{t, ctx}
}

// eval returns the value of a script as text.
func (b *browser) eval(script string) string {
	b.t.Helper()
	got, err := chromedp.Run(b.ctx, chromedp.Evaluate[string]("String("+script+")"))
	if err != nil {
		b.t.Fatalf("%s: %v", script, err)
	}
	return got
}

func (b *browser) want(script, want string) {
	b.t.Helper()
	if got := b.eval(script); got != want {
		b.t.Errorf("%s is %q, want %q", script, got, want)
	}
}

// until waits until a script has a value.
func (b *browser) until(script, want string) {
	b.t.Helper()
	eventually.NoError(b.t, script, func() error {
		if got := b.eval(script); got != want {
			return fmt.Errorf("it is %q, want %q", got, want)
		}
		return nil
	})
}

// theme switches to "light" or "dark".
func (b *browser) theme(theme string) {
	b.t.Helper()
	if _, err := chromedp.Call(b.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
		Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: theme}},
	}); err != nil {
		b.t.Fatal(err)
	}
}

func do[T any](ctx context.Context, t *testing.T, action chromedp.Action[T]) T {
	t.Helper()
	got, err := chromedp.Run(ctx, action)
	if err != nil {
		t.Fatal(err)
	}
	return got
}

// screenshot saves the page as an artifact of the test, with `go test -artifacts`.
func screenshot(ctx context.Context, t *testing.T, name string) {
	t.Helper()
	if flag.Lookup("test.artifacts").Value.String() != "true" {
		return
	}
	image := do(ctx, t, chromedp.FullScreenshot(100))
	if err := os.WriteFile(filepath.Join(t.ArtifactDir(), name+".png"), image, 0o600); err != nil {
		t.Fatal(err)
	}
}
