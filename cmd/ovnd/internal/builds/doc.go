// Package builds has the command build. It is a client of BuildKit's API on the node, as buildx is.
package builds
