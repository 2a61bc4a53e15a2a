package dataplane

import "github.com/ovnd/ovnd/netstack"

// The switch finds this by a type assertion, and only tests may import both packages.
var _ resumer = (*netstack.Balancer)(nil)
