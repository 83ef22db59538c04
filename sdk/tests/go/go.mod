module driver

go 1.22

require (
	github.com/go-sql-driver/mysql v1.5.0
	github.com/jinzhu/gorm v1.9.6
	github.com/jinzhu/inflection v1.0.0
	github.com/lib/pq v1.10.7
	oncegate v0.0.0
)

replace oncegate => ../../go

// Debian's packages.
replace (
	github.com/go-sql-driver/mysql => /usr/share/gocode/src/github.com/go-sql-driver/mysql
	github.com/jinzhu/gorm => /usr/share/gocode/src/github.com/jinzhu/gorm
	github.com/jinzhu/inflection => /usr/share/gocode/src/github.com/jinzhu/inflection
	github.com/lib/pq => /usr/share/gocode/src/github.com/lib/pq
)

// Only GORM's own tests and its other dialects need these.
exclude (
	github.com/denisenkom/go-mssqldb v0.0.0-20191124224453-732737034ffd
	github.com/erikstmartin/go-testdb v0.0.0-20160219214506-8d10e4a1bae5
	github.com/jinzhu/now v1.0.1
	github.com/mattn/go-sqlite3 v1.14.0
	golang.org/x/crypto v0.0.0-20191205180655-e7c4368fe9dd
)
