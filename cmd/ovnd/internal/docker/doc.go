// Package docker has Docker's commands, with ovnd's defaults, options and checks.
package docker
