services:
  a: {image: a, volumes: ["data:/data"]}
