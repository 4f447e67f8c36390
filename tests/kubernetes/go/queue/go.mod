module tombolo.io/conformance/queue

go 1.27.0
