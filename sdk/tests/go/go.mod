module driver

go 1.22

require oncegate v0.0.0

replace oncegate => ../../go
