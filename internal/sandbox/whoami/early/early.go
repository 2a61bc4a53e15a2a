// Package early starts the built-in image ovnd/whoami before the rest of the program
// is initialised: see package internal/sandbox/early.
//
//	import _ "github.com/ovnd/ovnd/internal/sandbox/whoami/early"
package early

import (
	"os"
	"path/filepath"

	"github.com/ovnd/ovnd/internal/sandbox/whoami"
)

func init() {
	if filepath.Base(os.Args[0]) == whoami.Name {
		os.Exit(whoami.Main(os.Args[1:]))
	}
}
