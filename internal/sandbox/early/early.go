// Package early makes sandboxes start quickly. Their shim is the program itself,
// executed again. Go initialises a program's packages in the order of their import
// paths, as far as dependencies allow (https://go.dev/ref/spec#Package_initialization):
// by its path this package comes before most of a large program, so that the shim need
// not wait for what it does not use.
//
// Import it for its side effect in the main package:
//
//	import _ "github.com/ovnd/ovnd/internal/sandbox/early"
package early

import "github.com/ovnd/ovnd/internal/sandbox/internal/shim"

func init() { shim.MaybeInit() }
