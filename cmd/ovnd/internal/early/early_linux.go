//go:build !race

package early

import "github.com/ovnd/ovnd/internal/startmem/prefault"

func init() {
	prefault.Heap()
	prefault.Code()
}
