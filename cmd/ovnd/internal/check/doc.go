// Package check has the commands check and ping, which examine the path to a service.
package check
