module driver

go 1.22

require (
	github.com/lib/pq v1.10.7
	oncegate v0.0.0
)

replace oncegate => ../../go

// Debian's golang-github-lib-pq-dev.
replace github.com/lib/pq => /usr/share/gocode/src/github.com/lib/pq
