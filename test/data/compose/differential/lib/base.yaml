services:
  base:
    environment: {INHERITED: "yes"}
