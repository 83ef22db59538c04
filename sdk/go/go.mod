module oncegate

go 1.22
