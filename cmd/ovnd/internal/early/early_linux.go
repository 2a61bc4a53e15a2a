//go:build !race

package early

import "github.com/ovnd/ovnd/internal/proc/startmem/prefault"

func init() {
	prefault.Heap()
	prefault.Code()
}
