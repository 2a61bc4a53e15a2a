// Package builds runs the program $SOURCE, from TestMain or from a test as $CALLER says.
package builds

import (
	"log"
	"os"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/gocmd"
)

func TestMain(m *testing.M) {
	if os.Getenv("CALLER") == "TestMain" {
		if out, err := gocmd.Command(nil, "run", os.Getenv("SOURCE")).CombinedOutput(); err != nil {
			log.Fatalf("%v: %s", err, out)
		}
	}
	os.Exit(m.Run())
}

func TestProgram(t *testing.T) {
	if os.Getenv("CALLER") != "TestMain" {
		gocmd.Run(t, nil, "run", os.Getenv("SOURCE"))
	}
}
