// Package israce tells tests about the race detector, which makes them ten times slower. Those with much work do less of it then.
package israce
