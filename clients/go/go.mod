module gorilla.invalid/gorilla

go 1.25
