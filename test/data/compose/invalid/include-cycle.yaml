include: [include-cycle.yaml]
services:
  a: {image: a}
