//go:build !race

package early

import "github.com/ovnd/ovnd/internal/util/startmem/prefault"

func init() {
	prefault.Heap()
	prefault.Code()
}
