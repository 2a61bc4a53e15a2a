// Package cases has tests that fail in the ways that CI has to tell apart.
package cases

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

// first reports whether this is the first attempt of a test.
func first(name string) bool {
	return os.Mkdir(filepath.Join(os.Getenv("ATTEMPTS"), name), 0o700) == nil
}

func TestMain(m *testing.M) {
	code := m.Run()
	if os.Getenv("LEAK") != "" && first("main") {
		code = 1
	}
	os.Exit(code)
}

func flaky(t *testing.T, message string) {
	if first(t.Name()) {
		t.Run("part", func(t *testing.T) { t.Error(message) })
	}
}

func TestPasses(*testing.T)     {}
func TestFails(t *testing.T)    { t.Error("always") }
func TestFlaky1(t *testing.T)   { flaky(t, "too early") }
func TestFlaky2(t *testing.T)   { flaky(t, "too late") }
func TestFlaky3(t *testing.T)   { flaky(t, "too slow") }
func TestNodeRace(t *testing.T) { flaky(t, "n1: WARNING: DATA RACE") }
func TestNodeEnds(t *testing.T) { flaky(t, "n1: panic: nil map") }

func TestPanics(t *testing.T) {
	if first(t.Name()) {
		panic("once")
	}
}

func TestHangs(t *testing.T) {
	if first(t.Name()) {
		time.Sleep(time.Hour)
	}
}

func TestOfCI(t *testing.T)    { t.Skip("needs OVND_TIER=ci") }
func TestOfFull(t *testing.T)  { t.Skip("needs OVND_TIER=full") }
func TestLacking(t *testing.T) { t.Skip("no dig on this machine") }
func TestPartly(t *testing.T)  { t.Run("part", TestLacking) }
