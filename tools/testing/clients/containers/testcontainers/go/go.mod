// setup.sh adds the other modules in a copy of this file.
module flowstone/testcontainers

go 1.27.0

require github.com/testcontainers/testcontainers-go/modules/kafka v0.45.0
