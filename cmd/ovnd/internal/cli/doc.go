// Package cli has the parts that all commands share: streams and global flags, the clients of the API, the identity
// of a CI job, the layout of help texts, and the wording of errors and warnings.
package cli
