package budget

import "math"

// MaxDescriptors returns more than any handle: Windows has no limit that matters.
func MaxDescriptors() int { return math.MaxInt32 }
