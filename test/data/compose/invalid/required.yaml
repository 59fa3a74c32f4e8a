services:
  a: {image: "${IMAGE:?name the image}"}
