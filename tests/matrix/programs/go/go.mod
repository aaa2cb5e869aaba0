module lockgate/matrix-clients

go 1.27
