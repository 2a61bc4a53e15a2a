package lookup

import "strings"

// MaxNameLen is the length limit of a DNS name without its final dot, in bytes (RFC 1035, section 2.3.4).
const MaxNameLen = 253

// Canonical returns the form in which DNS names are compared: in lower case, and without the final dot.
func Canonical(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }
