module oncegate/onceecho

go 1.25.0

require (
	github.com/labstack/echo/v5 v5.4.7
	oncegate v0.0.0
)

require golang.org/x/time v0.15.0 // indirect

replace oncegate => ../
